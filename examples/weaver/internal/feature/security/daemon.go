package security

import (
	"log/slog"
	"net/http"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/node"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	core.Records

	Config() *core.Config
	Log() *slog.Logger
	State() core.State
	Mux() *http.ServeMux
	Hooks() *core.Hooks
	Router() core.Router
	Ready() error
	Hook(node.Hooks)
	OnClose(func() error)
}
