package declared

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// peerTimeout is how long a host waits for its first peer, and then for that peer's state.
	// Hosts that are provisioned together start within seconds of each other.
	peerTimeout = 15 * time.Second
	// pollInterval is the pause between two looks at a condition that has no notification.
	pollInterval = 100 * time.Millisecond
	// maxCompared is how many hosts are asked what they know. Some of them may be new too.
	maxCompared = 3
)

// awaitCluster waits until this host can tell what is missing in the cluster.
func (m *Manager) awaitCluster(ctx context.Context, c backup.Cluster, o backup.Options) error {
	if len(c.Hosts) > 1 && !o.Alone {
		met := poll(ctx, peerTimeout, func() bool { return len(m.hosts()) > 1 })
		if !met && ctx.Err() == nil {
			return fmt.Errorf("the backup has %d hosts, but this host has no peers; connect it first, or use %s if no other host has the networks",
				len(c.Hosts), m.cfg.Terms.Of(nodeext.TermAlone))
		}
	}

	if m.cfg.Pools.V4 != nil && !o.DryRun { // creating the ring is a change
		if err := m.cfg.Pools.V4.Prime(ctx); err != nil {
			return err
		}
	}
	if err := m.waitSync(ctx); err != nil {
		return err
	}

	// A host that has started alone counts as synchronized, and may have met its first peer just now.
	var lacking string
	poll(ctx, peerTimeout, func() bool {
		lacking = m.lacking(ctx)
		return lacking == ""
	})
	if lacking != "" {
		return fmt.Errorf("this host does not have the %s of its peers yet; check its status, and try again", lacking)
	}
	return ctx.Err()
}

// A summary identifies the shared state that a host knows.
type summary struct {
	Seeds     []peer.Name `json:"seeds,omitempty"`
	Networks  []string    `json:"networks,omitempty"`
	Workloads []string    `json:"workloads,omitempty"`
}

func (m *Manager) summarize() (s summary) {
	if m.cfg.Pools.V4 != nil {
		s.Seeds = slices.Sorted(slices.Values(m.cfg.Pools.V4.Status().Seeds))
	}
	for _, n := range m.cfg.Networks.List() {
		s.Networks = append(s.Networks, n.ID)
	}
	for _, r := range m.directory.Workloads(func(movable.Record) bool { return true }) {
		s.Workloads = append(s.Workloads, r.ID)
	}
	return s
}

func (m *Manager) handleSummary(context.Context, peer.Name, struct{}) (summary, error) {
	return m.summarize(), nil
}

// lacking names the state that other hosts have and this host lacks, or returns "".
func (m *Manager) lacking(ctx context.Context) string {
	others := filter(m.hosts(), func(host gossip.Member) bool { return host.Name != m.cfg.Router.Self().Name })

	return cmp.Or(askAll(others[:min(len(others), maxCompared)], func(host gossip.Member) string {
		var theirs summary
		if m.calls.Call(ctx, host.Name, summaryMethod, struct{}{}, &theirs) != nil {
			return "" // it may run Weave Net
		}

		ours := m.summarize()
		isNewNetwork := func(id string) bool { return !slices.Contains(ours.Networks, id) }
		isNewWorkload := func(id string) bool { return m.directory.Get(id).ID == "" }
		switch {
		case len(ours.Seeds) > 0 && len(theirs.Seeds) > 0 && !slices.Equal(ours.Seeds, theirs.Seeds):
			return "address ring"
		case m.cfg.Networks != nil && slices.ContainsFunc(theirs.Networks, isNewNetwork):
			return "networks"
		case slices.ContainsFunc(theirs.Workloads, isNewWorkload):
			return "movable workloads"
		}
		return ""
	})...)
}

// poll reports whether a condition comes true before a timeout.
func poll(ctx context.Context, timeout time.Duration, condition func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for !condition() {
		if backoff.Sleep(ctx, pollInterval) != nil {
			return false
		}
	}
	return true
}
