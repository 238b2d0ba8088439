package diagnostics

import (
	"log/slog"
	"net/http"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/shortcut"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	core.Records

	Config() *core.Config
	Log() *slog.Logger
	Mux() *http.ServeMux
	Router() core.Router
	Switch() *vswitch.Switch
	Host() *hostnet.Host
	Shortcut() *shortcut.Shortcut
	Names() *dns.Table
	Pools() overlayip.Pools
	ReportOf(api.Query) api.Report
	Hook(node.Hooks)
	Decide(allow.Connection) allow.Decision
}
