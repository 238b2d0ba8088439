package systemd

import (
	"log/slog"

	"github.com/overweave/overweave/examples/weaver/api"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	Log() *slog.Logger
	ReportOf(api.Query) api.Report
}
