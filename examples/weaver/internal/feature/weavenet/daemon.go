package weavenet

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	Config() *core.Config
	Log() *slog.Logger
	Mux() *http.ServeMux
	Hooks() *core.Hooks
	Owners() *core.OwnerRegistry
	Ext() nodeext.Node
	IPAM() *ipam.Allocator
	IPAM6() *ipam.BlockAllocator
	Names() *dns.Table
	ReportOf(api.Query) api.Report
	Connect(replace bool, peers ...string) error
	Forget(peers ...string) error
	TakeOver(ctx context.Context, peer string) (uint64, error)
}
