package gossiptest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Node is a single run of a peer, from Start until Crash. It implements [gossip.Bus] for that
// peer's components and is safe for concurrent use.
type Node struct {
	bus  *Bus
	self gossip.Member
	run  uint64 // counts the nodes of this name

	// guarded by bus.mu
	state    nodeState
	channels map[string]*channel
	clock    *channel             // owner of scheduled work for the whole node
	view     map[peer.Name]*sight // the other peers in the mesh

	started chan struct{} // closed when the node is up
	down    chan struct{} // closed by Crash
	cause   error         // why the node is down; constant once down is closed
	wg      sync.WaitGroup
}

type nodeState uint8

const (
	fresh nodeState = iota // not started yet
	up
	crashed
)

// sight is the state of another peer, as a node sees it.
type sight struct {
	member gossip.Member
	run    uint64
	lost   bool // unreachable; it is replaced by a new sight if the peer returns
}

// Node adds a peer to the bus, or restarts a peer that has crashed. It panics if the peer already
// has a live node. Start the node with [Bus.Run] or [Node.Start].
func (b *Bus) Node(m gossip.Member) *Node {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !m.Name.IsValid() || b.nodes[m.Name] != nil {
		panic(fmt.Sprintf("gossiptest: invalid or repeated node %s", m.Name))
	}
	b.runs[m.Name]++
	n := &Node{
		bus: b, self: m, run: b.runs[m.Name],
		channels: map[string]*channel{},
		view:     map[peer.Name]*sight{},
		started:  make(chan struct{}),
		down:     make(chan struct{}),
	}
	n.clock = &channel{node: n}
	b.nodes[m.Name] = n
	return n
}

// Join implements [gossip.Bus]. Like a mesh.Router, a node can join channels while it runs, and leaves a
// channel when its sender is closed.
func (n *Node) Join(name string, r gossip.Receiver) (gossip.Sender, error) {
	n.bus.mu.Lock()
	defer n.bus.mu.Unlock()
	if n.state == crashed {
		return nil, fmt.Errorf("gossiptest: join %q: node %s has stopped", name, n.self.Name)
	}
	if r == nil {
		return nil, fmt.Errorf("gossiptest: join %q: no receiver", name)
	}
	if n.channels[name] != nil {
		return nil, fmt.Errorf("gossiptest: join %q: %w", name, gossip.ErrChannelTaken)
	}
	c := &channel{node: n, name: name, receiver: r, rand: n.bus.draws(n, name), inbox: make(chan func() error, n.bus.config.Queue)}
	c.closed = make(chan struct{})
	n.channels[name] = c
	if n.state == up {
		n.bus.startChannel(c)
		c.catchUp()
	}
	return c, nil
}

// Self implements [gossip.Bus].
func (n *Node) Self() gossip.Member { return n.self }

// ExpectedPeers implements [gossip.SizedBus]. It returns 1, like a mesh.Router without targets.
func (n *Node) ExpectedPeers() int { return 1 }

// Member implements [gossip.Bus].
func (n *Node) Member(name peer.Name) (gossip.Member, bool) {
	n.bus.mu.Lock()
	defer n.bus.mu.Unlock()
	if name == n.self.Name {
		return n.self, true
	}
	if s := n.view[name]; s != nil {
		return s.member, true
	}
	return gossip.Member{}, false
}

// Members implements [gossip.Bus].
func (n *Node) Members() []gossip.Member {
	n.bus.mu.Lock()
	defer n.bus.mu.Unlock()
	members := []gossip.Member{n.self}
	for _, s := range n.view {
		members = append(members, s.member)
	}
	slices.SortFunc(members, func(a, b gossip.Member) int { return cmp.Compare(a.Name, b.Name) })
	return members
}

// WaitSync implements [gossip.SyncBus]. A node knows all reachable peers as soon as it has started.
func (n *Node) WaitSync(ctx context.Context) error {
	select {
	case <-n.started:
	case <-n.down:
	case <-ctx.Done():
	}
	n.bus.mu.Lock()
	defer n.bus.mu.Unlock()
	switch n.state {
	case fresh:
		return fmt.Errorf("gossiptest: node %s has not started: %w", n.self.Name, ctx.Err())
	case crashed:
		return cmp.Or(n.cause, gossip.ErrStopped)
	}
	return nil
}

// Start starts a node that was created while the bus was running. It is idempotent.
func (n *Node) Start() {
	n.bus.mu.Lock()
	defer n.bus.mu.Unlock()
	n.bus.start(n)
}

// Crash stops the node abruptly and discards anything that it sends afterwards. Other peers notice
// after Config.Gone. To simulate a restart, add a new node with the same name.
//
// Crash waits for running Receiver methods to return, so a Receiver must not call it. It is
// idempotent.
func (n *Node) Crash() { n.Fail(fmt.Errorf("gossiptest: node %s has stopped", n.self.Name)) }

// Fail is like [Node.Crash], for a test of a program whose bus fails while its other components keep running.
// Calls that wait for other peers then return an error that wraps [gossip.ErrStopped] and cause, as they do
// after the Run of a mesh.Router has failed. A nil cause stands for gossip.ErrStopped alone.
func (n *Node) Fail(cause error) {
	b := n.bus
	b.mu.Lock()
	if n.state != crashed {
		n.state = crashed
		n.cause = cause
		close(n.down)
		delete(b.nodes, n.self.Name)
		b.reachChanged()
	}
	b.mu.Unlock()
	n.wg.Wait()
}
