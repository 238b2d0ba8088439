package mesh

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/engine/chans"
	"github.com/overweave/overweave/mesh/internal/detector"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/plumtree"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// core is the state that the parts of a router share. Each part is a small type that embeds core and
// refers only to the parts below it:
//
//	connector, dispatcher   run on the goroutines of connections
//	connTable, shedder      decide which connections exist
//	keyGuard                applies passwords and revocations
//	health                  routes around dead hosts
//	routing                 publishes routes and the local entry
//	membership              detects failed peers and reports events
//	channel                 connects an application to the mesh
//
// Other goroutines reach state that belongs to the loop only through loop.Do.
type core struct {
	cfg     Config
	loop    *loop.Loop
	workers loop.Group    // connections and their helper goroutines
	stopped chan struct{} // closed when the loop has ended
	streams *stream.Mux
	keys    *keyGuard

	addr    atomic.Pointer[netip.AddrPort] // nil until the router listens
	view    atomic.Pointer[view]
	changed loop.Signal // notified when the view or the state of a target changes

	// These fields belong to the loop.
	topo       *topology.Topology
	tree       *plumtree.Tree
	planner    *dial.Planner
	detector   *detector.Detector
	neighbours map[peer.Name]*neighbour
	refused    map[peer.Name]netip.Addr // where revoked peers were last seen
	stop       context.CancelFunc       // makes Run return; nil before Run
}

func newCore(cfg Config) *core {
	c := &core{cfg: cfg, loop: loop.New(), stopped: make(chan struct{}), neighbours: map[peer.Name]*neighbour{}}
	c.refused = map[peer.Name]netip.Addr{}
	self := &topology.Entry{Name: cfg.Name, UID: cfg.UID, Nickname: cfg.Nickname, ShortID: cfg.ShortID, HasShortID: true}
	if !cfg.NoDeltas {
		self.Details = cfg.profile().Encode()
	}
	c.topo = topology.New(self, rand.IntN)
	c.tree = plumtree.New(c.loop, c.topo, cfg.GossipInterval)
	c.planner = dial.NewPlanner(dial.Config{
		Port: cfg.DefaultPort, ConnLimit: cfg.ConnLimit, Discovery: !cfg.NoDiscovery, Log: cfg.Log,
		FullMesh: cfg.FullMesh, Lag: func() time.Duration { return c.tree.Lag() }, // the failure detector sets tree.Lag later
	}, c.topo)
	c.view.Store(&view{graph: c.topo.Graph()})
	c.streams = newStreamMux(c)
	return c
}

// listenAddr returns the address of the listener, or the zero value if there is no listener yet.
func (c *core) listenAddr() netip.AddrPort {
	if a := c.addr.Load(); a != nil {
		return *a
	}
	return netip.AddrPort{}
}

func (c *core) hasStopped() bool { return chans.IsClosed(c.stopped) }

// connected reports whether a peer is a neighbour. It must be called on the loop.
func (c *core) connected(name peer.Name) bool { return c.neighbours[name] != nil }
