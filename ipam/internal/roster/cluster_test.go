package roster

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	delay  = 160 * time.Second // after which an absent owner is reclaimed
	settle = delay / 8         // also the grace period of an owner without a vote
	step   = 5 * time.Second   // the interval of the allocator's ticks
)

type names = []peer.Name

// A cluster is a set of electors between which a test delivers each message itself. All peers see
// the same ring, the same reachable peers and the same time.
type cluster struct {
	now   time.Time
	ring  *ring.Ring
	nodes map[peer.Name]*node
	down  map[peer.Name]bool
}

// A node is one peer of a cluster.
type node struct {
	Elector

	name       peer.Name
	cluster    *cluster
	liveness   *liveness.Tracker
	role       Role
	mayReclaim bool
	inUse      bool     // Input.Apply fails
	applied    []*Value // the arguments of the successful calls of Input.Apply
}

// newCluster returns the peers 1 to size, which own ranges and are the voters of generation 1.
func newCluster(size int) *cluster {
	var all names
	state := State{Roster: Roster{Generation: Serial{1, 1}}, Members: map[peer.Name]Member{}}
	delays := map[peer.Name]time.Duration{}
	for i := range size {
		p := peer.Name(i + 1)
		all = append(all, p)
		state.Voters = append(state.Voters, Voter{Peer: p, Term: 1})
		state.Members[p] = Member{Role: Candidate, Version: 1, Since: 1}
		delays[p] = delay
	}

	c := &cluster{
		now:   time.Unix(1_500_000_000, 0),
		ring:  ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/16")), all),
		nodes: map[peer.Name]*node{},
		down:  map[peer.Name]bool{},
	}
	for _, p := range all {
		n := &node{name: p, cluster: c, liveness: liveness.New(delay), role: Candidate, mayReclaim: true}
		n.Restore(&State{Roster: state.clone(), Members: maps.Clone(state.Members)})
		n.liveness.LearnDelays(p, 0, delays)
		n.clock = c.now
		c.nodes[p] = n
	}
	return c
}

// newTrio returns a cluster of three peers, and those peers.
func newTrio() (c *cluster, one, two, three *node) {
	c = newCluster(3)
	return c, c.nodes[1], c.nodes[2], c.nodes[3]
}

func (c *cluster) Reachable(p peer.Name) bool { return c.nodes[p] != nil && !c.down[p] }

func (c *cluster) Count() int { return len(c.Names()) }

func (c *cluster) Names() names {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.nodes)), func(p peer.Name) bool { return c.down[p] })
}

// edit changes the state of every peer.
func (c *cluster) edit(change func(*State)) {
	for _, n := range c.nodes {
		change(&n.state)
	}
}

func (c *cluster) setRole(p peer.Name, role Role) {
	c.nodes[p].role = role
	for _, n := range c.nodes {
		n.setRole(p, role)
	}
}

// deactivate returns the cluster to the time before its first roster.
func (c *cluster) deactivate() {
	c.edit(func(s *State) { s.Roster = Roster{} })
}

// disconnect makes a peer unreachable, and lets some time pass in which no ballot begins.
func (c *cluster) disconnect(p peer.Name, d time.Duration) {
	c.down[p] = true
	for end := c.now.Add(d); ; c.now = c.now.Add(step) {
		for _, n := range c.nodes {
			n.liveness.Observe(n.input().View, true, c.now)
			n.clock = c.now
		}
		if !c.now.Before(end) {
			return
		}
	}
}

// list takes the vote from an owner and lists it as absent, as an earlier ballot would have done.
func (c *cluster) list(p peer.Name, age time.Duration) {
	c.edit(func(s *State) {
		s.Voters = slices.DeleteFunc(s.Voters, func(v Voter) bool { return v.Peer == p })
		s.Absent = append(s.Absent, Absence{Peer: p, Term: 1, Age: age})
	})
}

// makeDue makes a peer unreachable for the whole delay, so that the next ballot reclaims it.
func (c *cluster) makeDue(p peer.Name) {
	c.disconnect(p, settle)
	c.list(p, delay)
}

func (n *node) input() Input {
	c := n.cluster
	return Input{
		View:       liveness.View{Self: n.name, Members: c, Ring: c.ring, Usable: c.ring.Owned(n.name), Voters: n.Voters()},
		Liveness:   n.liveness,
		Role:       n.role,
		MayReclaim: n.mayReclaim,
		Now:        c.now,
		Reclaim:    (*ring.Ring).Reclaim,
		Apply: func(v *Value) bool {
			if !n.inUse {
				n.applied = append(n.applied, v)
			}
			return !n.inUse
		},
	}
}

func (n *node) tick() Effects { return n.Tick(n.input()) }

// prepare begins a ballot, whether or not it is the peer's turn.
func (n *node) prepare() (fx Effects) {
	n.begin(new(n.input()), &fx)
	return fx
}

// hear delivers the current state of another peer.
func (n *node) hear(from *node) Effects { return n.receive(from.name, from.State()) }

func (n *node) receive(from peer.Name, s *State) Effects { return n.Receive(n.input(), from, s, true) }

// exchange sends the peer's state to some peers, and then delivers their responses. It returns the
// effects of the last response.
func (n *node) exchange(with ...*node) (fx Effects) {
	for _, other := range with {
		other.hear(n)
	}
	for _, other := range with {
		fx = n.hear(other)
	}
	return fx
}

// next returns the roster that the peer would propose if all reachable peers responded.
func (n *node) next() *Roster {
	in := n.input()
	return new(n.plan(&in, in.Reachable))
}

// hasDecided reports whether the peer has left the generation with which its cluster began.
func (n *node) hasDecided() bool { return n.Generation().Number > 1 }
