package mesh

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/admit"
	"github.com/overweave/overweave/mesh/internal/identity"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

// A Router is one peer of a mesh. It is safe for concurrent use.
type Router struct {
	*core
	channels  *channelSet
	routing   *routing
	names     *nameGuard
	clones    *cloneLog
	connector *connector
	gate      *admit.Gate

	running atomic.Bool // Run has been called
}

// New validates c and returns a router. It loads the records in [Config.Store], and saves a new identity there
// unless c is invalid. Nothing else happens until [Router.Run] is called.
func New(c Config) (*Router, error) {
	newIdentity, err := c.loadIdentity()
	if err != nil {
		return nil, err
	}

	c = c.withDefaults()
	if err := c.validate(); err != nil {
		return nil, err
	}
	policy, err := c.policy()
	if err != nil {
		return nil, fmt.Errorf("mesh: %w", err)
	}
	c.Password, c.Passwords = nil, nil // the policy has the current passwords
	co, channels := newCore(c), newChannelSet()
	co.keys = newKeyGuard(co, policy)
	routing := newRouting(co, channels)
	table := &connTable{core: co, routing: routing}
	co.planner.Retire = func(name peer.Name) { table.retire(co.neighbours[name]) }
	names := newNameGuard(co, routing.restarts)
	r := &Router{core: co, names: names, channels: channels, routing: routing, clones: &cloneLog{core: co, names: names}, gate: admit.NewGate()}
	r.connector = &connector{
		core: co, transport: transport.New(), channels: channels, table: table, names: names, gate: r.gate,
		dispatcher: &dispatcher{core: co, table: table, members: routing.members, channels: channels, names: names, restarts: routing.restarts, surrogates: newSurrogates(c.GossipInterval)},
		health:     &health{core: co, routing: routing},
		shedder:    newShedder(co, table),
		history:    &history{log: c.Log, refusals: admit.Refusals{}},
	}
	routing.shed = r.connector.shedder.check
	co.tree.OnChange = func(m topology.MergeResult, from peer.Name, now time.Time) {
		if m.Foreign != nil {
			r.clones.record(m.Foreign, from, now)
		}
		routing.topologyChanged(now)

		// A relay has to know a new subscriber before the peers behind it do, or it would drop their messages.
		left := slices.ContainsFunc(m.Accepted, func(e *topology.Entry) bool { return e.Details.Left() })
		if left || m.Resubscribed {
			routing.refreshing.Schedule(now)
		}
	}
	if err := co.planner.Connect(true, c.Targets); err != nil {
		return nil, fmt.Errorf("mesh: %w", err)
	}
	r.loadAddressBook()

	// This step is the last, so that a refused configuration leaves the store unchanged.
	if newIdentity != nil {
		if err := c.Store.Save(record.Identity, newIdentity); err != nil {
			return nil, fmt.Errorf("mesh: save record %q: %w", record.Identity, err)
		}
	}
	return r, nil
}

// Join subscribes recv to the named channel and returns the channel's sender. It implements
// [gossip.Bus]. The names "topology", "overweave-identity" and "overweave-stream" are reserved.
//
// Join may be called before or during [Router.Run]. A channel that is joined during Run fetches the state
// of the other peers immediately, so recv may be called before Join returns. The sender implements
// [io.Closer], and closing it leaves the channel. Once the router is stopping, the error wraps [ErrClosed].
//
// Join is not the opposite of [Router.Leave]. A peer joins the mesh when Run connects to its targets.
func (r *Router) Join(name string, recv gossip.Receiver) (gossip.Sender, error) {
	switch {
	case name == "" || len(name) > wire.MaxChannelName:
		return nil, fmt.Errorf("mesh: join: channel name of %d bytes, want 1 to %d", len(name), wire.MaxChannelName)
	case recv == nil:
		return nil, fmt.Errorf("mesh: join %q: no receiver", name)
	}
	var c *channel
	var err error
	<-r.loop.Do(func() { c, err = r.addChannel(name, recv) })
	if err != nil {
		return nil, fmt.Errorf("mesh: join %q: %w", name, err)
	}
	return c, nil
}

// addChannel must be called on the loop.
func (r *Router) addChannel(name string, recv gossip.Receiver) (*channel, error) {
	switch {
	case r.departing() || r.hasStopped():
		return nil, r.closedError()
	case name == wire.TopologyChannel || name == identity.Channel || name == stream.Channel || r.channels.named([]byte(name)) != nil:
		return nil, gossip.ErrChannelTaken
	}
	c, err := newChannel(r.core, r.channels, name, recv)
	if err != nil {
		return nil, err
	}
	r.channels.add(c)
	return c, nil
}

// closedError returns [ErrClosed], together with the cause if the router has failed.
func (r *Router) closedError() error {
	cause := r.result()
	if duplicate := r.names.duplicate.Load(); cause == nil && duplicate != nil {
		cause = duplicate
	}

	if cause == nil {
		return ErrClosed
	}
	return fmt.Errorf("%w: %w", ErrClosed, cause)
}

// Connect adds targets to dial, in the forms that [CheckTarget] describes. If replace is set, it first
// removes all earlier targets, but it never closes a connection. The error lists the invalid targets;
// the valid targets are added regardless. To wait for the result, use [Router.JoinPeers].
//
// A host name is looked up about every 15 seconds. The router keeps a connection to one of its peers, and
// dials every address that no member of the mesh is known to have.
func (r *Router) Connect(replace bool, targets ...string) (err error) {
	if r.hasStopped() {
		return ErrClosed
	}
	<-r.loop.Do(func() {
		err = r.planner.Connect(replace, targets)
		r.restoreAddressBook()
		r.publishEvicted()
	})
	return err
}

// Forget removes targets, which must be spelled as they were added. It does not close their
// connections. When such a connection closes later, the router does not try to restore it as it
// would for other former neighbours, and the data plane removes the peer's kernel tunnels at once
// instead of after a grace period.
func (r *Router) Forget(targets ...string) {
	if !r.hasStopped() {
		<-r.loop.Do(func() {
			r.planner.Forget(targets)
			r.publishEvicted()
		})
	}
}

// Targets returns the number of configured targets, and how many of them are live. A target is live
// unless it turned out to be this peer, or another peer with the same name.
func (r *Router) Targets() (given, live int) {
	<-r.loop.Do(func() { given, live = r.planner.Counts() })
	return given, live
}

// ExpectedPeers returns the number of hosts that the live targets stand for, plus one for this peer. It
// implements [gossip.SizedBus].
//
// A host name counts as many hosts as it has addresses of one IP family. Addresses that are known to lead
// to the same peer count once. If a peer connects before each name has been looked up once, the number is
// unknown, and the result is the largest possible size of a mesh until the lookups have ended.
func (r *Router) ExpectedPeers() int {
	if r.planner.SizeUnknown() {
		return topology.MaxPeers
	}
	return r.planner.Live() + 1
}

// Addr returns the address on which the router listens. The address is invalid until [Router.Run] has
// opened the listener, and stays invalid if the router does not listen.
func (r *Router) Addr() netip.AddrPort { return r.listenAddr() }

// Self returns the identity of this peer. It implements [gossip.Bus].
func (r *Router) Self() gossip.Member {
	return gossip.Member{Name: r.cfg.Name, UID: r.cfg.UID, Nickname: r.cfg.Nickname, Leaf: r.cfg.Leaf}
}

// Member looks up a peer by name. It implements [gossip.Bus].
func (r *Router) Member(name peer.Name) (gossip.Member, bool) {
	g := r.view.Load().graph
	if e := g.Entry(name); e != nil {
		return member(g, e), true
	}
	return gossip.Member{}, false
}

// Members returns all known peers, including this peer, sorted by name. It implements [gossip.Bus].
//
// A peer that freezes stays in the list until its connections time out after a minute, so that
// replicated state survives short outages. Most programs want [Router.Peers] instead, which drops such
// a peer within seconds and includes addresses and metadata.
func (r *Router) Members() []gossip.Member {
	g := r.view.Load().graph
	out := make([]gossip.Member, len(g.Entries()))
	for i, e := range g.Entries() {
		out[i] = member(g, e)
	}
	return out
}

func member(g *topology.Graph, e *topology.Entry) gossip.Member {
	return gossip.Member{Name: e.Name, UID: e.UID, Nickname: e.Nickname, Leaf: g.IsLeaf(e.Name)}
}
