package docker

import (
	"context"
	"log/slog"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
	named "github.com/overweave/overweave/ipam/network"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	core.Records
	confine.Daemon
	dnsrelay.Daemon

	Config() *core.Config
	Log() *slog.Logger
	Mux() *http.ServeMux
	Hooks() *core.Hooks
	Attachments() core.AttachmentTable
	Owners() *core.OwnerRegistry
	Ext() nodeext.Node
	Router() core.Router
	Host() *hostnet.Host
	IPAM() *ipam.Allocator
	IPAM6() *ipam.BlockAllocator
	Networks() *named.Registry
	Names() *dns.Table
	Pools() overlayip.Pools
	HostAddresses() []netip.Prefix
	Hook(node.Hooks)
	OnClose(func() error)
	Workload(id string) (node.Workload, bool)
	Update(ctx context.Context, id string, edit func(*node.Workload) error) error
}
