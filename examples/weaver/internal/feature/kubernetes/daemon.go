package kubernetes

import (
	"context"
	"log/slog"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	Config() *core.Config
	Log() *slog.Logger
	Mode() hostnet.Mode
	Hooks() *core.Hooks
	Attachments() core.AttachmentTable
	Router() core.Router
	Host() *hostnet.Host
	IPAM() *ipam.Allocator
	Pools() overlayip.Pools
	Hook(node.Hooks)
	Workloads() []node.Workload
	Update(ctx context.Context, id string, edit func(*node.Workload) error) error
}
