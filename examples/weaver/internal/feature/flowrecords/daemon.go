package flowrecords

import (
	"log/slog"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	Config() *core.Config
	Log() *slog.Logger
	Mode() hostnet.Mode
	Mux() *http.ServeMux
	Hooks() *core.Hooks
	Attachments() core.AttachmentTable
	Router() core.Router
	IPAM() *ipam.Allocator
	IPAM6() *ipam.BlockAllocator
	Networks() *network.Registry
	HostAddresses() []netip.Prefix
	ReportOf(api.Query) api.Report
	Hook(node.Hooks)
}
