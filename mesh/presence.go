package mesh

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// Presence returns the tracker that tells which hosts are still there. It implements
// [presence.Provider], so packages ipam, network and dns use the tracker without further configuration.
// Every call returns the same tracker.
//
// With a [DataPlane], the states describe the paths that frames take, so a host can answer although the
// mesh has lost it. Without a switch, the peers in [Router.Peers] are Present, and all other peers are
// Suspect or Gone.
//
// [Router.Run] runs the tracker from the first call of Presence on. Make that call before Run if you need
// to know since when a peer has been in its state. Once the router is stopping, the states mean nothing, and
// their changes may not be announced.
func (r *Router) Presence() *presence.Tracker { return r.core.presence.use() }

// Presence implements [presence.Provider], for the parts whose bus is a wrapper that hides the router's method.
func (c *channel) Presence() *presence.Tracker { return c.core.presence.use() }

// A presenceFeed supplies the router's tracker with evidence. It is safe for concurrent use.
type presenceFeed struct {
	core    *core
	tracker *presence.Tracker

	// The tracker reviews all members after each change, which is wasted work until somebody reads it.
	ask   sync.Once
	asked chan struct{}

	// A router without a switch takes its evidence from these snapshots.
	roster  atomic.Pointer[roster]
	evicted atomic.Pointer[map[peer.Name]netip.Addr]
}

func newPresenceFeed(c *core) *presenceFeed {
	f := &presenceFeed{core: c, asked: make(chan struct{})}
	f.tracker = presence.NewTracker(presence.Config{Self: c.cfg.Name, Members: f.members, Evidence: f.evidence})
	f.roster.Store(&roster{graph: c.topo.Graph()})
	f.evicted.Store(new(map[peer.Name]netip.Addr))
	return f
}

// use returns the tracker, and lets it run.
func (f *presenceFeed) use() *presence.Tracker {
	f.ask.Do(func() { close(f.asked) })
	return f.tracker
}

// start runs the tracker once it has been asked for, until ctx is done or stop is called.
func (f *presenceFeed) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)

	var running sync.WaitGroup
	running.Go(func() {
		select {
		case <-f.asked:
		case <-ctx.Done():
			return
		}

		// Watching the switch is enough, because it gets new routes whenever a member comes or goes.
		if sw := f.core.sw(); sw != nil {
			unwatch := sw.Forwarder().WatchEvidence(f.tracker.Notify)
			defer unwatch()
		}
		f.tracker.Run(ctx)
	})

	return func() {
		cancel()
		running.Wait()
	}
}

func (f *presenceFeed) members() []peer.Name {
	entries := f.core.view.Load().graph.Entries()
	names := make([]peer.Name, len(entries))
	for i, e := range entries {
		names[i] = e.Name
	}
	return names
}

func (f *presenceFeed) evidence(name peer.Name) presence.Evidence {
	e := presence.Evidence{Paths: f.paths(name)}

	graph := f.core.view.Load().graph
	e.Member = graph.Entry(name) != nil
	e.Leaf = e.Member && graph.IsLeaf(name)
	return e
}

func (f *presenceFeed) paths(name peer.Name) (p presence.Paths) {
	if sw := f.core.sw(); sw != nil {
		return sw.Forwarder().Evidence(name)
	}

	if f.roster.Load().isAlive(name) {
		p.Mesh = presence.Up
	}
	_, p.Evicted = (*f.evicted.Load())[name]
	return p
}

// setRoster records which peers are alive, for a router without a switch.
func (f *presenceFeed) setRoster(r roster) {
	f.roster.Store(&r)
	f.tracker.Notify()
}

// setEvicted records which peers the operator has revoked or forgotten, for a router without a switch.
func (f *presenceFeed) setEvicted(peers map[peer.Name]netip.Addr) {
	f.evicted.Store(&peers)
	f.tracker.Notify()
}

// isGone reports whether a peer is known to be Gone. It leaves an idle tracker alone, which would never
// forget the peer.
func (f *presenceFeed) isGone(name peer.Name) bool {
	return chans.IsClosed(f.asked) && f.tracker.Of(name).State == presence.Gone
}
