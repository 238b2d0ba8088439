package mesh

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// Leave removes this peer from the mesh on purpose, so that other peers report [PeerLeft] rather than
// [PeerFailed]. It then stops the router, and [Router.Run] returns. Leave is the counterpart of Run. It
// is not the opposite of [Router.Join], which subscribes to a gossip channel.
//
// Leave first waits up to two seconds for earlier writes to be delivered. A nil result means that:
//
//   - a remaining peer has confirmed the entries of every [gossip.Map],
//   - a neighbour has received every [gossip.State] and every broadcast,
//   - all unicasts have been sent, and all stream data has been acknowledged.
//
// Otherwise the error describes the data that may be lost, and the router stops anyway. To allow
// more time for a large map, call [gossip.Map.Flush] first.
//
// If all other members have called Leave too, the replicated state ends with the mesh, which is not an
// error. A peer that vanished without calling Leave, and has not returned, counts as a remaining peer,
// because it may be running behind a partition.
//
// Leave returns [ErrClosed] if the router is leaving already, has stopped, or has not started yet. In the
// last case the router never starts, so it is safe to call Leave right after "go r.Run(ctx)".
func (r *Router) Leave(ctx context.Context) error {
	var stop context.CancelFunc
	<-r.loop.Do(func() { stop = r.beginLeaving() })
	if stop == nil {
		return ErrClosed
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	err := r.handOver(ctx)
	stop()
	<-r.stopped
	if err != nil {
		return fmt.Errorf("mesh: leave: %w", err)
	}
	return nil
}

// beginLeaving announces that this peer leaves, and returns the function that stops the router. It returns
// nil if there is nothing to hand over. It must be called on the loop.
func (r *Router) beginLeaving() (stop context.CancelFunc) {
	switch {
	case r.left || r.hasStopped():
	case r.stop == nil:
		r.stopUnused()
	case !r.started(): // Run is opening the listener
		r.stop()
	default:
		r.routing.members.profile.Left = true
		r.routing.announceNow()
		r.routing.refresh() // a large mesh would otherwise publish the local PeerLeft event too late
		stop = r.stop
	}
	r.left = true
	return stop
}

// handOver passes the data of all channels and streams to other peers.
func (r *Router) handOver(ctx context.Context) error {
	// Replicated state needs no confirmation once it is clear that the mesh ends.
	replicating, end := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer end()
	watching.Go(func() {
		for changed := r.changed.Next(); !r.meshEnds(); changed = r.changed.Next() {
			select {
			case <-changed:
			case <-replicating.Done():
				return
			}
		}
		end()
	})

	var state, channels errorGroup
	for _, c := range r.channels.all() {
		if recv, ok := c.receiver.(gossip.LeaveReceiver); ok {
			state.Go(func() error {
				defer c.unicastOut.Discard() // the receiver has reported whether anything important is missing
				return sendq.Guard(func() error { return recv.OnLeave(replicating) })
			})
		} else {
			channels.Go(func() error { return c.flush(ctx) })
		}
	}
	errs := channels.Wait()
	state.Go(func() error { return r.confirmNeighbours(ctx) })
	if lost := state.Wait(); !r.meshEnds() {
		errs = append(errs, lost...)
	}
	if err := r.streams.Flush(ctx); err != nil {
		errs = append(errs, err)
	}
	return reason.Join(errs)
}

// meshEnds reports whether all other peers have called Leave, or there have never been any. A peer
// that has lost another peer, or has never reached its targets, may only be cut off.
func (r *Router) meshEnds() (ends bool) {
	<-r.loop.Do(func() {
		entries := r.topo.Entries()
		ends = !slices.ContainsFunc(entries, func(e *topology.Entry) bool { return !e.Details.Left() })
		if len(r.channels.all()) == 0 {
			return
		}
		if len(entries) == 1 {
			ends = r.names.joined.Load() != 0 || r.planner.Live() == 0
		}
		for name := range r.routing.members.lost {
			ends = ends && r.topo.Entry(name) != nil
		}
	})
	return ends
}

// confirmNeighbours waits until the neighbours have received everything that is queued for them. A
// neighbour may be frozen, so it succeeds if at least one neighbour that stays in the mesh confirms.
func (r *Router) confirmNeighbours(ctx context.Context) error {
	var neighbours []*neighbour
	<-r.loop.Do(func() { neighbours = slices.Collect(maps.Values(r.neighbours)) })
	var confirmed atomic.Bool
	var waiting sync.WaitGroup
	for _, n := range neighbours {
		waiting.Go(func() {
			if n.flush(ctx, r.channels.all()) {
				if e := r.topo.Entry(n.name()); e != nil && !e.Details.Left() {
					confirmed.Store(true)
				}
			}
		})
	}
	waiting.Wait()
	switch {
	case confirmed.Load():
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("no neighbour responded, so recent gossip may be lost: %w", ctx.Err())
	}
	return errors.New("no neighbour is connected, so recent gossip may be lost")
}

// Drain implements [gossip.QueuedSender].
func (c *channel) Drain() {
	neighbours := c.view.Load().neighbours
	if len(neighbours) == 0 || c.isClosed() || c.hasStopped() {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	_ = c.flush(ctx) // the channel is closed in any case

	var waiting sync.WaitGroup
	for _, n := range neighbours {
		if c.leadsToSubscribers(n) || c.mayHaveUnknownSubscribers() {
			waiting.Go(func() { n.flush(ctx, []*channel{c}) })
		}
	}
	waiting.Wait()
}

// flush waits until the receiver has handled the queued messages, and its state and its unicasts are on
// their way. The state covers broadcasts that were lost with an earlier connection.
func (c *channel) flush(ctx context.Context) error {
	done := make(chan struct{})
	c.inbox.update(func(b *backlog) {
		b.antiEntropy = true
		b.processed = done

		// This peer will be gone by the time that it could learn of a new subscriber.
		if c.mayHaveUnknownSubscribers() {
			for _, n := range c.view.Load().neighbours {
				if !c.leadsToSubscribers(n) {
					b.toAnybody = true
					b.sendState(n)
				}
			}
		}
	})

	select {
	case <-done:
	case <-c.closed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("channel %s: the receiver is busy: %w", c.name, ctx.Err())
	}
	c.unicastOut.Flush(ctx)
	if ctx.Err() != nil {
		return fmt.Errorf("channel %s: unicasts were not sent: %w", c.name, ctx.Err())
	}
	return nil
}

// flush reports whether the neighbour has received the queued data of all channels before ctx is done.
// Weave Net does not respond to pings, so for such a neighbour it is enough that the data was written.
func (n *neighbour) flush(ctx context.Context, channels []*channel) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.Context(), cancel)()
	for _, c := range channels {
		written := make(laneMarker)
		c.send(n, markerSource, &sendq.Item{Data: written})
		select {
		case <-written:
		case <-c.closed:
		case <-ctx.Done():
			return false
		}
	}
	if !n.Delta {
		return true
	}

	_, err := n.RoundTrip(ctx)
	return err == nil
}

// A laneMarker is closed when a lane reaches it, which happens after the lane's earlier items have been
// written. It is queued as a broadcast from markerSource, which is not a valid peer name.
type laneMarker chan struct{}

const markerSource = ^peer.Name(0)

func (m laneMarker) Encode() [][]byte              { close(m); return nil }
func (m laneMarker) Merge(gossip.Data) gossip.Data { return m }

// An errorGroup runs functions concurrently and collects their errors.
type errorGroup struct {
	wg   sync.WaitGroup
	mu   sync.Mutex
	errs []error
}

func (g *errorGroup) Go(f func() error) {
	g.wg.Go(func() {
		if err := f(); err != nil {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.errs = append(g.errs, err)
		}
	})
}

func (g *errorGroup) Wait() []error {
	g.wg.Wait()
	return g.errs
}
