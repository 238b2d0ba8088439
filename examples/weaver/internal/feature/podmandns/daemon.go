package podmandns

import (
	"context"
	"net/http"

	"github.com/overweave/overweave/examples/weaver/internal/confine"
	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/node"
)

// Daemon is the part of core.Daemon that this feature uses.
type Daemon interface {
	confine.Daemon
	dnsrelay.Daemon

	Mux() *http.ServeMux
	Files() *handover.Store
	Hook(node.Hooks)
	Workloads() []node.Workload
	Workload(id string) (node.Workload, bool)
	Update(ctx context.Context, id string, edit func(*node.Workload) error) error
}
