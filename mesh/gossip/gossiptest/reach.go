package gossiptest

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Partition splits the network into groups that cannot reach each other, replacing any earlier
// partition. Peers that are not listed form one more group. Messages in flight between groups are
// lost.
func (b *Bus) Partition(groups ...[]peer.Name) {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.groups)
	for i, g := range groups {
		for _, name := range g {
			b.groups[name] = i + 1
		}
	}
	b.reachChanged()
}

// Heal removes the partition.
func (b *Bus) Heal() { b.Partition() }

// reach reports whether y is reachable from x. The caller holds mu.
func (b *Bus) reach(x, y *Node) bool {
	return x.state == up && y.state == up && b.groups[x.self.Name] == b.groups[y.self.Name]
}

func (b *Bus) runOf(name peer.Name) uint64 {
	if n := b.nodes[name]; n != nil {
		return n.run
	}
	return 0
}

// start starts a new node. The caller holds mu.
func (b *Bus) start(n *Node) {
	if n.state != fresh || b.finished || !b.running {
		return
	}
	n.state = up
	close(n.started)
	for _, name := range slices.Sorted(maps.Keys(n.channels)) {
		b.startChannel(n.channels[name])
	}
	b.reachChanged()
}

// startChannel starts a channel's goroutine and its anti-entropy. The caller holds mu.
func (b *Bus) startChannel(c *channel) {
	c.node.wg.Go(c.serve)
	if b.config.Interval > 0 {
		b.round(c, time.Duration(c.rand.Int64N(int64(b.config.Interval))))
	}
}

// catchUp reports the members to a channel that a running node has joined, and exchanges states with
// them. The caller holds bus.mu.
func (c *channel) catchUp() {
	for _, name := range slices.Sorted(maps.Keys(c.node.view)) {
		c.tellJoined(name)
		c.fetchState(name)
	}
	c.sendState(c.neighbours)
}

// fetchState makes another peer send its state to this node, if it can. The caller holds bus.mu.
func (c *channel) fetchState(name peer.Name) {
	b, n := c.node.bus, c.node
	if other := b.nodes[name]; other != nil && b.reach(n, other) && other.channels[c.name] != nil {
		other.channels[c.name].sendState(func() []peer.Name { return []peer.Name{n.self.Name} })
	}
}

// round sends the complete state to some neighbours after wait, and then once each interval. The caller holds mu.
func (b *Bus) round(c *channel, wait time.Duration) {
	b.at(time.Now().Add(wait), c, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		switch {
		case !c.active():
		case c.node.self.Leaf:
			c.leafRound()
			b.round(c, leafRounds*b.config.Interval)
		default:
			c.sendState(c.roundTargets)
			b.round(c, b.config.Interval)
		}
	})
}

// reachChanged updates the view of all nodes. The caller holds mu.
func (b *Bus) reachChanged() {
	nodes := b.sortedNodes()
	for _, x := range nodes {
		if x.state != up {
			continue
		}
		for _, y := range nodes {
			if x != y && b.reach(x, y) {
				b.see(x, y)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(x.view)) {
			if y := b.nodes[name]; y == nil || !b.reach(x, y) {
				b.lose(x, name)
			}
		}
	}
}

// see notes that y is reachable from x, and sends the state of x to it if that is new. The caller holds mu.
func (b *Bus) see(x, y *Node) {
	s := x.view[y.self.Name]
	if s != nil && !s.lost && s.run == y.run {
		return
	}
	x.view[y.self.Name] = &sight{member: y.self, run: y.run}
	for _, name := range slices.Sorted(maps.Keys(x.channels)) {
		if s == nil {
			x.channels[name].tellJoined(y.self.Name)
		}
		x.channels[name].sendState(func() []peer.Name { return []peer.Name{y.self.Name} })
	}
}

// lose notes that a peer is unreachable from x. It leaves the mesh if it does not return in time. The caller
// holds mu.
func (b *Bus) lose(x *Node, name peer.Name) {
	s := x.view[name]
	known := s.lost
	s.lost = true
	if known || b.config.Gone < 0 {
		return
	}
	b.at(time.Now().Add(b.config.Gone), x.clock, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if x.state != up || x.view[name] != s {
			return // x has crashed, or the peer has returned
		}
		delete(x.view, name)
		for _, channel := range slices.Sorted(maps.Keys(x.channels)) {
			c := x.channels[channel]
			c.enqueue(func() error { c.receiver.OnPeerGone(name); return nil })
		}
	})
}

// neighbours lists the peers that the node has not given up yet, in order. It skips the running peers that
// lack the channel, because a mesh.Router would only relay the messages. The caller holds bus.mu.
func (c *channel) neighbours() []peer.Name {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.node.view)), func(name peer.Name) bool {
		other := c.node.bus.nodes[name]
		return other != nil && other.state == up && other.channels[c.name] == nil
	})
}

// children lists the peers to which c forwards a broadcast of source. The members, sorted and rotated so that source is the first,
// form a binary heap. Leaves are not part of the heap, and get the broadcast from its source. The caller holds mu.
func (c *channel) children(source peer.Name) []peer.Name {
	n := c.node
	if source != n.self.Name && n.view[source] == nil {
		return nil // source has left: its broadcast is not forwarded any more
	}
	if source != n.self.Name && n.self.Leaf {
		return nil
	}

	var out []peer.Name
	names := []peer.Name{n.self.Name, source} // source may have closed the channel since
	for _, name := range c.neighbours() {
		if !n.isLeaf(name) {
			names = append(names, name)
		} else if source == n.self.Name {
			out = append(out, name)
		}
	}

	slices.Sort(names)
	names = slices.Compact(names)
	first, _ := slices.BinarySearch(names, source)
	own, _ := slices.BinarySearch(names, n.self.Name)
	place := (own - first + len(names)) % len(names)
	for _, child := range []int{2*place + 1, 2*place + 2} {
		if child < len(names) {
			out = append(out, names[(first+child)%len(names)])
		}
	}
	return out
}

func (b *Bus) sortedNodes() []*Node {
	nodes := make([]*Node, 0, len(b.nodes))
	for _, name := range slices.Sorted(maps.Keys(b.nodes)) {
		nodes = append(nodes, b.nodes[name])
	}
	return nodes
}
