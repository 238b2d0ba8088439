package mesh

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// This file finds out whether the local peer is the first peer of a channel.

const (
	// subscriberPatience is how long after joining a channel the filters are believed if they match. A real
	// subscriber has normally responded by then, so that nobody needs to be asked.
	subscriberPatience = time.Second
	// askTimeout is how long a peer has to say whether it has joined a channel. It allows for a retransmission.
	askTimeout = 2 * time.Second
	// returnPatience is how long a subscriber that has vanished is waited for. It covers a few redials.
	returnPatience = 10 * time.Second
	// maxAsked is how many peers are asked at once.
	maxAsked = 64
)

var errMayHaveJoined = errors.New("the peer may have joined the channel")

// NobodyJoined implements [gossip.SubscriberSender].
//
// The filters are not enough. They lag behind, they sometimes match falsely, and Weave Net publishes no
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
		if c.MayHaveJoined(ctx, likely[rand.IntN(len(likely))]) {
			return false
		}
	}

	if c.expectsSubscriber() {
		return false
	}

	asking, askCtx := errgroup.WithContext(ctx)
	asking.SetLimit(maxAsked)
	for _, e := range g.Entries() {
		if e == g.Own() || slices.Contains(except, e.Name) {
			continue
		}
		asking.Go(func() error {
			if c.MayHaveJoined(askCtx, e.Name) {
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

// MissingTargets implements [gossip.TargetSender].
func (c *channel) MissingTargets() (err error) {
	<-c.loop.Do(func() { err = c.planner.MissingTargets(c.key) })
	return err
}

// LegacyPeers implements [gossip.TargetSender]. Only a handshake is proof, because Weave Net
// strips the details from the entries that it relays.
func (c *channel) LegacyPeers() (names []peer.Name) {
	for name, n := range c.view.Load().neighbours {
		announcesExtensions := n.Session.Version > 1
		if announcesExtensions && !n.Session.Remote.Delta {
			names = append(names, name)
		}
	}
	return names
}

func (c *channel) cannotBeAsked(name peer.Name) bool {
	return c.streamPeer(name).Support != stream.Supported
}

// MayHaveJoined implements [gossip.SubscriberSender].
func (c *channel) MayHaveJoined(ctx context.Context, name peer.Name) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	joined, err := c.unicastOut.HasReceiver(ctx, name)
	if err != nil {
		return c.view.Load().graph.Subscribes(name, c.key)
	}
	return joined
}

// expectsSubscriber reports whether a peer with the channel may be about to connect.
func (c *channel) expectsSubscriber() (expects bool) {
	<-c.loop.Do(func() {
		// The time limit is for a sparse mesh, which never tries some of its targets.
		joining := time.Since(c.startedAt) < dial.ConnectTimeout && c.planner.AwaitsTargets()
		expects = joining || c.vanished.matches(c.key)
	})
	return expects
}

// vanishedFilters holds the filters of the peers that have recently gone without calling Leave, and the times.
type vanishedFilters map[topology.ChannelFilter]time.Time

func (v vanishedFilters) add(e *topology.Entry) {
	maps.DeleteFunc(v, func(_ topology.ChannelFilter, at time.Time) bool { return time.Since(at) >= returnPatience })

	if filter := e.Channels(); filter != "" && !e.Details.Left() {
		v[filter] = time.Now()
	}
}

func (v vanishedFilters) matches(key topology.ChannelKey) bool {
	for filter, at := range v {
		if time.Since(at) < returnPatience && filter.Matches(key) {
			return true
		}
	}
	return false
}
