package mesh

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// Each peer publishes a filter of its channels in its topology entry, and the messages of self-repairing
// channels travel only towards the peers whose filters match.
// Section 14.7 of docs/protocol/weavenet-mesh.md has the rules.

// filter returns the filter of the joined channels.
func (s *channelSet) filter() topology.ChannelFilter {
	var keys []topology.ChannelKey
	for _, c := range s.all() {
		keys = append(keys, c.key)
	}
	return topology.NewChannelFilter(keys)
}

// leadsToSubscribers reports whether a neighbour needs the channel's messages, or has to relay them.
func (c *channel) leadsToSubscribers(n *neighbour) bool {
	g := c.view.Load().graph
	if e := g.Entry(n.name()); e != nil && e.UID != n.Session.Remote.UID {
		return true // the neighbour has restarted, perhaps with other channels
	}

	return g.LeadsToSubscribers(c.key, c.cfg.Name, n.name())
}

// broadcastHops returns the children that get a broadcast from src. See deadEnds for spared.
func (c *channel) broadcastHops(g *topology.Graph, src peer.Name) (hops, spared []peer.Name) {
	served, spared := c.deadEnds(g, src)
	return append(g.ChannelHops(c.key, src), served...), spared
}

// deadEnds divides the children in the tree of src that lead to no known subscriber. It returns nothing for a
// self-repairing channel, which supplies new subscribers afterwards.
//
// Any other channel may carry events, which must arrive now or never. It therefore serves these children, whose
// filters may be out of date. Leaves pay for their traffic, and are spared unless somebody has just joined.
func (c *channel) deadEnds(g *topology.Graph, src peer.Name) (served, spared []peer.Name) {
	if c.selfRepairing.Load() {
		return nil, nil
	}

	for _, hop := range g.BroadcastHops(src) {
		switch {
		case g.LeadsToSubscribers(c.key, src, hop):
		case g.IsLeaf(hop) && !c.mayHaveUnknownSubscribers():
			spared = append(spared, hop)
		default:
			served = append(served, hop)
		}
	}
	return served, spared
}

// gossipTargets returns some random neighbours that lead to subscribers, leaving out except. The
// connections of leaves take no part in that.
func (c *channel) gossipTargets(v *view, except peer.Name) []peer.Name {
	if c.cfg.Leaf {
		return nil
	}

	self := c.cfg.Name
	targets := v.gossipTargets(except)
	useful := v.graph.TowardsSubscribers(c.key, self, targets)
	if len(useful) == len(targets) {
		return targets
	}

	spares := without(v.graph.ChannelHops(c.key, self), v.graph.Leaves()...)
	return topUp(useful, without(spares, except), len(targets))
}

// topUp adds random spares to a list until it has n different names.
func topUp(list, spares []peer.Name, n int) []peer.Name {
	spares = without(spares, list...)
	rand.Shuffle(len(spares), func(i, j int) { spares[i], spares[j] = spares[j], spares[i] })

	return slices.Concat(list, spares[:min(n-len(list), len(spares))])
}

// markActive records that the channel has had something to send.
func (c *channel) markActive() { c.activeAt.Store(int64(time.Since(c.joinedAt))) }

// markJoin records that this peer or another peer may just have joined the channel.
func (c *channel) markJoin() { c.lastJoin.Store(int64(time.Since(c.joinedAt))) }

// mayHaveUnknownSubscribers reports whether the filter of a subscriber may still be on its way.
func (c *channel) mayHaveUnknownSubscribers() bool {
	return time.Since(c.joinedAt)-time.Duration(c.lastJoin.Load()) < recentAge
}

// supplyMissed supplies the subscribers that recent messages may have missed, because they were sent with
// the routes of prev. Unlike flooded gossip, those messages took a single path.
func (c *channel) supplyMissed(prev *topology.Graph) {
	if idle := time.Since(c.joinedAt) - time.Duration(c.activeAt.Load()); idle > recentAge {
		return
	}

	v := c.view.Load()
	hops := v.graph.TowardsMissedSubscribers(c.key, prev)
	if len(hops) == 0 {
		return
	}

	c.inbox.update(func(b *backlog) {
		if c.selfRepairing.Load() { // or else a new subscriber would get events from before its time
			b.repeat = true
		}
		for _, hop := range hops {
			b.sendState(v.neighbours[hop])
		}
	})
}

// Subscribers implements [gossip.SubscriberSender].
func (c *channel) Subscribers() []peer.Name { return c.view.Load().graph.Subscribers(c.key) }
