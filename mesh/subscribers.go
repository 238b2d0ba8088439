package mesh

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// Each peer publishes a filter of its channels in its topology entry, and messages travel only towards the
// peers whose filters match. Section 14.7 of docs/protocol/weavenet-mesh.md has the rules.

const (
	// subscriberPatience is how long after joining a channel the filters are believed if they match. A real
	// subscriber has normally responded by then, so that nobody needs to be asked.
	subscriberPatience = time.Second
	// askTimeout is how long a peer has to say whether it has joined a channel. It allows for a retransmission.
	askTimeout = 2 * time.Second
	// maxAsked is how many peers are asked at once.
	maxAsked = 64
)

var errMayHaveJoined = errors.New("the peer may have joined the channel")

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

// gossipTargets returns some random neighbours that lead to subscribers, leaving out except.
func (c *channel) gossipTargets(v *view, except peer.Name) []peer.Name {
	self := c.cfg.Name
	targets := v.gossipTargets(except)
	useful := v.graph.TowardsSubscribers(c.key, self, targets)
	if len(useful) == len(targets) {
		return targets
	}

	spares := v.graph.ChannelHops(c.key, self)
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

// welcomeSubscribers supplies the peers that have become subscribers since prev. They had joined the channel
// a moment earlier, so recent messages may have passed them by.
func (c *channel) welcomeSubscribers(prev *topology.Graph) {
	if idle := time.Since(c.joinedAt) - time.Duration(c.activeAt.Load()); idle > recentAge {
		return
	}

	v := c.view.Load()
	hops := v.graph.TowardsNewSubscribers(c.key, prev)
	if len(hops) == 0 {
		return
	}

	c.inbox.update(func(b *backlog) {
		b.repeat = true
		for _, hop := range hops {
			b.sendState(v.neighbours[hop])
		}
	})
}

// Subscribers implements optional.ChannelSender.
func (c *channel) Subscribers() []peer.Name { return c.view.Load().graph.Subscribers(c.key) }

// NobodyJoined implements optional.ChannelSender.
//
// The filters are not enough. They lag behind, they sometimes match falsely, and older peers publish no
// filter. Each peer is therefore asked, and its filter counts only if it does not respond.
func (c *channel) NobodyJoined(ctx context.Context, except []peer.Name) bool {
	g := c.view.Load().graph
	if g.Reachable() == 0 {
		return false
	}

	// One subscriber usually settles the question, without a message to all other peers.
	if likely := without(g.Subscribers(c.key), except...); len(likely) > 0 {
		tooEarly := time.Since(c.joinedAt) < subscriberPatience
		if tooEarly || slices.ContainsFunc(likely, c.cannotBeAsked) {
			return false
		}
		if c.mayHaveJoined(ctx, likely[rand.IntN(len(likely))]) {
			return false
		}
	}

	asking, askCtx := errgroup.WithContext(ctx)
	asking.SetLimit(maxAsked)
	for _, e := range g.Entries() {
		if e == g.Own() || slices.Contains(except, e.Name) {
			continue
		}
		asking.Go(func() error {
			if c.mayHaveJoined(askCtx, e.Name) {
				return errMayHaveJoined
			}
			return nil
		})
	}
	if asking.Wait() != nil || ctx.Err() != nil || c.hasStopped() {
		return false
	}

	return len(c.view.Load().graph.Added(g)) == 0 // or else a peer has not been asked
}

func (c *channel) cannotBeAsked(name peer.Name) bool {
	return c.streamPeer(name).Support != stream.Supported
}

// mayHaveJoined asks a peer whether it has joined the channel.
func (c *channel) mayHaveJoined(ctx context.Context, name peer.Name) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	joined, err := c.unicastOut.HasReceiver(ctx, name)
	if err != nil {
		return c.view.Load().graph.Subscribes(name, c.key)
	}
	return joined
}
