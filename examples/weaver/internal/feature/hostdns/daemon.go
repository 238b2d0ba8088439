package hostdns

import (
	"log/slog"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	Config() *core.Config
	Log() *slog.Logger
	IPAM6() *ipam.BlockAllocator
	HostInterfaces() []node.Workload
	Hook(node.Hooks)
}
