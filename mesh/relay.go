package mesh

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/identity"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// This file relays the messages of channels that were not joined locally.

// maxSpeculative is the size in bytes up to which a broadcast is worth sending to a likely subscriber, or
// worth keeping until its source has a tree.
const maxSpeculative = 32 << 10

// relayBroadcast forwards a broadcast along the tree of its source.
func (d *dispatcher) relayBroadcast(from *neighbour, m wire.Message) {
	v := d.view.Load()
	served := d.chooseChildren(v, from, m)
	v.relay(served, m)

	if v.hasTree(m.Src) || len(m.Payload) > maxSpeculative {
		return
	}

	kept := m
	kept.Channel, kept.Payload = slices.Clone(m.Channel), slices.Clone(m.Payload) // the read buffer will be reused
	d.awaitTree(m.Src, func() {
		v := d.view.Load()
		v.relay(without(d.chooseChildren(v, from, kept), served...), kept)
	})
}

// chooseChildren returns the neighbours to which a broadcast is forwarded. It counts the broadcast if it is a stray.
func (d *dispatcher) chooseChildren(v *view, from *neighbour, m wire.Message) []peer.Name {
	hops, ok := d.surrogates.loops.check(v.graph, v.broadcastRelayHops(m, from.name()), m.Src, from.name())
	if !ok {
		d.surrogates.dropped.Add(1)
	}

	// A child that has just pulled probably subscribes, although its filter has not arrived yet. The source
	// would not repeat the broadcast for that child, because this peer has had it.
	if from.name() == v.graph.BroadcastParent(m.Src) && len(m.Payload) <= maxSpeculative {
		for _, asker := range without(d.surrogates.askers(m.Channel, time.Now()), hops...) {
			if slices.Contains(v.graph.BroadcastHops(m.Src), asker) {
				hops = append(hops, asker)
			}
		}
	}

	return without(hops, from.name())
}

// broadcastRelayHops returns the children that a broadcast from a neighbour may be meant for.
func (v *view) broadcastRelayHops(m wire.Message, from peer.Name) []peer.Name {
	g := v.graph
	hops := g.ChannelHops(topology.KeyOf(m.Channel), m.Src)

	// A relay cannot see whether a channel repairs itself. But if a parent that reads filters has chosen a
	// branch without subscribers, then the channel is not pruned, or the parent knows of a new subscriber.
	readsFilters := g.Entry(from).Channels() != ""
	if len(hops) == 0 && readsFilters && from == g.BroadcastParent(m.Src) {
		return without(g.BroadcastHops(m.Src), g.Leaves()...)
	}
	return hops
}

// relayGossip forwards gossip that has not been seen recently.
func (d *dispatcher) relayGossip(from *neighbour, m wire.Message) {
	v, now := d.view.Load(), time.Now()
	hops := v.gossipRelayHops(m.Channel, from.name())

	var leaves []peer.Name
	if askers := d.surrogates.askers(m.Channel, now); len(askers) > 0 {
		// The gossip may be the response to a pull, from a peer whose filter has not arrived yet.
		hops = without(slices.Concat(hops, without(askers, hops...)), from.name())
	} else {
		// A leaf has no other source, so it does not take part in the random choice.
		others := without(hops, v.graph.Leaves()...)
		leaves = without(hops, others...)

		targets := v.graph.GossipTargets(m.Src, rand.IntN)
		useless := without(targets, others...)
		hops = topUp(without(targets, useless...), others, len(targets))
	}

	if len(hops)+len(leaves) == 0 || !d.surrogates.fresh(m.Channel, m.Payload, now) {
		return
	}

	m.Src = d.cfg.Name
	v.relay(hops, m)
	if len(leaves) > 0 && d.surrogates.freshForLeaves(m.Channel, m.Payload, now) {
		v.relay(leaves, m)
	}
}

// gossipRelayHops returns the neighbours that gossip from another neighbour may be meant for.
func (v *view) gossipRelayHops(channel []byte, from peer.Name) []peer.Name {
	g, self := v.graph, v.graph.Own().Name
	if string(channel) == identity.Channel { // every peer reads it without joining it
		return without(g.BroadcastHops(self), from)
	}

	// A sender that reads filters has chosen this peer because of the subscribers behind it.
	key := topology.KeyOf(channel)
	if g.Entry(from).Channels() != "" {
		if hops := g.ChannelHops(key, from); len(hops) > 0 {
			return hops
		}
	}

	// The sender runs Weave Net and has chosen at random, or it sees another topology.
	return without(g.ChannelHops(key, self), from)
}

// relay queues a message for some neighbours.
func (v *view) relay(hops []peer.Name, m wire.Message) {
	if len(hops) == 0 {
		return
	}

	msg := wire.EncodeMessage(m.Tag, string(m.Channel), m.Src, 0, m.Payload)
	for _, hop := range hops {
		if n := v.neighbours[hop]; n != nil {
			n.Out.Relay(msg)
		}
	}
}

// relayOffer requests a state that subscribers may depend on this peer to relay. Most neighbours offer the
// same state, so it pulls each state only once per gossip interval.
func (d *dispatcher) relayOffer(from *neighbour, channel, hash []byte) {
	if len(d.view.Load().gossipRelayHops(channel, from.name())) == 0 {
		return
	}

	now := time.Now()
	round := binary.AppendVarint(nil, now.UnixNano()/int64(d.cfg.GossipInterval))
	if d.surrogates.fresh(channel, append(round, hash...), now) {
		from.pullAll(channel)
	}
}

// relayPull passes the pull of a peer that has joined a channel late on to the subscribers behind this peer.
func (d *dispatcher) relayPull(from *neighbour, channel []byte) {
	v := d.view.Load()
	hops := v.gossipRelayHops(channel, from.name())
	if len(hops) == 0 {
		return
	}

	for _, hop := range d.surrogates.beginPull(channel, from.name(), hops, time.Now()) {
		if n := v.neighbours[hop]; n != nil && n.Delta {
			n.pullAll(channel)
		}
	}
}

// pullAll asks the neighbour for the complete state of a channel.
func (n *neighbour) pullAll(channel []byte) {
	_ = n.Out.Send(wire.ChannelMessage(wire.DeltaPull, string(channel), nil)) // Out counts drops
}
