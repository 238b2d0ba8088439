package addon

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	core "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/cninode"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/internal/base/backoff"
)

// checkInterval is how often the daemon, the CNI files and the node's conditions are checked.
const checkInterval = 5 * time.Second

// health is the state that the goroutines of the add-on share.
type health struct {
	mu sync.Mutex
	healthState
}

type healthState struct {
	notReady     error             // why the node takes no pods
	prepared     bool              // the node has been ready, and has its CNI files
	noRing       error             // why the daemon has no address ring yet
	sought       []*core.Node      // further nodes to dial for a ring
	overlayAddrs map[string]string // by annotation
	installErr   error
	warnings     []string
	apiErr       error // of the last request to the API server
	apiSince     time.Time
	nodes        cache.Store       // nil until the add-on runs
	enforcer     *enforce.Enforcer // nil if policies are disabled
}

func (h *health) get() healthState {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.healthState
}

func (h *health) update(change func(*healthState)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(&h.healthState)
}

// Status returns the problems of the add-on on this node. It is safe for concurrent use.
func (a *Addon) Status() api.ClusterStatus {
	h := a.health.get()
	s := api.ClusterStatus{Warnings: slices.Clone(h.warnings)}
	s.PodCIDRs = a.podCIDRs(h.nodes)
	if h.apiErr != nil {
		s.Problems = append(s.Problems, fmt.Sprintf("API server unavailable since %s, so changes to nodes, pods and policies do not arrive: %v",
			h.apiSince.UTC().Format(time.RFC3339), h.apiErr))
	}
	if h.noRing != nil {
		s.Problems = append(s.Problems, h.noRing.Error())
	}
	if h.installErr != nil {
		s.Problems = append(s.Problems, h.installErr.Error())
	}
	return s
}

// monitor checks the daemon and keeps the CNI files up to date until ctx is canceled.
func (a *Addon) monitor(ctx context.Context) {
	for backoff.Sleep(ctx, checkInterval) == nil {
		limited, cancel := context.WithTimeout(ctx, 2*checkInterval)
		notReady := a.daemon.Ready(limited)
		cancel()
		a.health.update(func(h *healthState) { h.notReady = notReady })
		if notReady == nil || a.Foreign {
			_ = a.refreshFiles(ctx) // Status reports the error
		}
	}
}

// refreshFiles updates the files of a node that is ready, or that has the pods of another cluster.
func (a *Addon) refreshFiles(ctx context.Context) error {
	if a.Host == "" {
		return nil
	}

	// The stamp makes the plugin tell the runtime that the node takes pods.
	var err error
	if !a.Foreign {
		err = cninode.TouchStamp(a.Control)
	}

	var warnings []string
	if err == nil {
		warnings, err = a.installer.refresh(ctx)
	}
	a.health.update(func(h *healthState) {
		for _, text := range warnings {
			if !slices.Contains(h.warnings, text) {
				a.Log.Warn("CNI installation needs attention", "problem", text)
			}
		}
		h.warnings, h.installErr = warnings, err
	})
	return err
}
