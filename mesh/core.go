package mesh

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/internal/detector"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/plumtree"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// core is the state that the parts of a router share. Each part is a small type that embeds core and
// refers only to the parts below it:
//
//	connector, dispatcher   run on the goroutines of connections
//	connTable, shedder      decide which connections exist
//	keyGuard                applies passwords and revocations
//	health                  routes around dead hosts
//	routing                 publishes routes and the local entry
//	restarts                passes on the notices of peers that stop
//	membership              detects failed peers and reports events
//	channel                 connects an application to the mesh
//
// Other goroutines reach state that belongs to the loop only through loop.Do.
type core struct {
	cfg      Config
	loop     *loop.Loop
	workers  loop.Group    // connections and their helper goroutines
	stopped  chan struct{} // closed when the loop has ended
	streams  *stream.Mux
	keys     *keyGuard
	presence *presenceFeed
	records  *recorder

	dataSwitch atomic.Pointer[vswitch.Switch] // see sw

	addr    atomic.Pointer[netip.AddrPort] // nil until the router listens
	view    atomic.Pointer[view]
	changed loop.Signal // notified when the view or the state of a target changes
	early   earlyBroadcasts

	overloadEnds atomic.Pointer[time.Time] // see noteOverload; may be nil

	mu     sync.Mutex // guards runErr
	runErr error

	// These fields belong to the loop.
	plane      DataPlane // nil if the router carries no frames
	topo       *topology.Topology
	tree       *plumtree.Tree
	planner    *dial.Planner
	detector   *detector.Detector
	neighbours map[peer.Name]*neighbour
	refused    map[peer.Name]netip.Addr // where revoked peers were last seen
	vanished   vanishedFilters
	book       storedBook
	startedAt  time.Time          // when Run set up the router
	stop       context.CancelFunc // makes Run return; nil before Run
	closing    func() bool        // reports whether all connections are being closed; nil until Run has set up the router
	left       bool               // Leave has been called
}

func newCore(cfg Config) *core {
	c := &core{cfg: cfg, loop: loop.New(), stopped: make(chan struct{}), neighbours: map[peer.Name]*neighbour{}}
	c.refused = map[peer.Name]netip.Addr{}
	c.vanished = vanishedFilters{}
	c.records = newRecorder(cfg)
	shortID := cmp.Or(c.records.loadShortID(), peer.RandomShortID())
	self := &topology.Entry{Name: cfg.Name, UID: cfg.UID, Nickname: cfg.Nickname, ShortID: shortID, HasShortID: true}
	if !cfg.NoDeltas {
		self.Details = cfg.profile().Encode()
	}
	c.topo = topology.New(self, rand.IntN)
	c.tree = plumtree.New(c.loop, c.topo, cfg.GossipInterval)
	c.planner = dial.NewPlanner(dial.Config{
		Port: cfg.DefaultPort, ConnLimit: cfg.ConnLimit, Discovery: !cfg.NoDiscovery, Log: cfg.Log,
		Leaf: cfg.Leaf, FullMesh: cfg.FullMesh, Lag: func() time.Duration { return c.tree.Lag() }, // the failure detector sets tree.Lag later
		Changed: c.changed.Notify,
	}, c.topo)
	c.view.Store(&view{graph: c.topo.Graph()})
	c.streams = newStreamMux(c)
	c.presence = newPresenceFeed(c)
	return c
}

// listenAddr returns the address of the listener, or the zero value if there is no listener yet.
func (c *core) listenAddr() netip.AddrPort {
	if a := c.addr.Load(); a != nil {
		return *a
	}
	return netip.AddrPort{}
}

// publicAddr returns the address at which other peers can dial the listener. Its IP address may be a
// wildcard.
func (c *core) publicAddr() netip.AddrPort {
	listen, advertised := c.listenAddr(), c.cfg.Advertise
	if !advertised.IsValid() {
		return listen
	}
	return netip.AddrPortFrom(advertised.Addr().Unmap(), cmp.Or(advertised.Port(), listen.Port()))
}

func (c *core) hasStopped() bool { return chans.IsClosed(c.stopped) }

// started reports whether Run has set up the router. It must be called on the loop.
func (c *core) started() bool { return c.closing != nil }

// departing reports whether this peer is leaving the mesh or has left it, for any reason. From then on, a
// lost connection says nothing about the other peer, so the application is not told about changes of
// membership. It must be called on the loop.
func (c *core) departing() bool { return c.left || c.started() && c.closing() }

// connected reports whether a peer is a neighbour. It must be called on the loop.
func (c *core) connected(name peer.Name) bool { return c.neighbours[name] != nil }
