package gossiptest

import (
	"bytes"
	"context"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"net"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// channel is one channel of one node: its sender, and the queue before its receiver.
type channel struct {
	node     *Node
	name     string
	receiver gossip.Receiver
	inbox    chan func() error
	closed   chan struct{}
	digests  atomic.Bool // the last state had a digest

	// guarded by bus.mu
	rand    *rand.Rand
	entries uint64
}

var (
	_ gossip.SubscriberSender = (*channel)(nil)
	_ gossip.QueuedSender     = (*channel)(nil)
)

// Subscribers implements [gossip.SubscriberSender].
func (c *channel) Subscribers() []peer.Name {
	c.node.bus.mu.Lock()
	defer c.node.bus.mu.Unlock()
	return c.neighbours()
}

// MayHaveJoined implements [gossip.SubscriberSender].
func (c *channel) MayHaveJoined(_ context.Context, name peer.Name) bool {
	return slices.Contains(c.Subscribers(), name)
}

// NobodyJoined implements [gossip.SubscriberSender].
func (c *channel) NobodyJoined(_ context.Context, except []peer.Name) bool {
	c.node.bus.mu.Lock()
	defer c.node.bus.mu.Unlock()

	unheard := func(name peer.Name) bool { return !slices.Contains(except, name) }
	return len(c.node.view) > 0 && !slices.ContainsFunc(c.neighbours(), unheard)
}

// CountDropped implements [gossip.QueuedSender].
func (c *channel) CountDropped(n uint64) {
	c.node.bus.mu.Lock()
	defer c.node.bus.mu.Unlock()
	c.node.bus.stats.Overflowed += n
}

// Drain implements [gossip.QueuedSender].
func (c *channel) Drain() {
	b, drained := c.node.bus, make(chan struct{})
	b.mu.Lock()
	if !c.active() {
		b.mu.Unlock()
		return
	}
	b.at(time.Now().Add(2), c, func() { close(drained) }) // after the work that encode has scheduled
	b.mu.Unlock()

	select {
	case <-drained:
	case <-c.node.down:
	}
}

// Stopped implements [gossip.QueuedSender].
func (c *channel) Stopped() <-chan struct{} { return c.node.down }

// Cause implements [gossip.QueuedSender].
func (c *channel) Cause() error { return c.node.cause }

// Close leaves the channel, as [gossip.Sender] describes.
func (c *channel) Close() error {
	c.node.bus.mu.Lock()
	defer c.node.bus.mu.Unlock()
	if !chans.IsClosed(c.closed) {
		close(c.closed)
		delete(c.node.channels, c.name)
	}
	return nil
}

// active reports whether the channel is joined and its node is running. The caller holds bus.mu.
func (c *channel) active() bool { return c.node.state == up && !chans.IsClosed(c.closed) }

// Unicast implements [gossip.Sender].
func (c *channel) Unicast(ctx context.Context, to peer.Name, msg []byte) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if len(msg) > gossip.MaxMessage {
		return fmt.Errorf("gossiptest: unicast of %d bytes, at most %d", len(msg), gossip.MaxMessage)
	}
	b, from := c.node.bus, c.node.self.Name
	b.mu.Lock()
	defer b.mu.Unlock()
	if chans.IsClosed(c.closed) {
		return fmt.Errorf("gossiptest: unicast from %s to %s: %w", from, to, net.ErrClosed)
	}
	if c.node.state != up || c.node.view[to] == nil {
		return fmt.Errorf("gossiptest: unicast from %s to %s: %w", from, to, gossip.ErrUnreachable)
	}
	c.transmit(to, msg, 0, func(d *channel, m []byte) error { return d.receiver.OnUnicast(from, m) })
	return nil
}

// Broadcast implements [gossip.Sender].
func (c *channel) Broadcast(data gossip.Data) { c.spread(c.node.self.Name, data) }

// Gossip implements [gossip.Sender].
func (c *channel) Gossip(data gossip.Data) {
	if data != nil {
		c.encode(func() [][]byte { return c.encodeUpdate(data) }, gossip.CanWait(data), c.someNeighbours, (*channel).onGossip)
	}
}

// spread sends data to this node's children in the broadcast tree of source.
func (c *channel) spread(source peer.Name, data gossip.Data) {
	if data == nil {
		return
	}
	c.encode(data.Encode, gossip.CanWait(data), func() []peer.Name { return c.children(source) }, func(d *channel, m []byte) error {
		result, err := d.receiver.OnBroadcast(source, m)
		d.spread(source, result)
		return err
	})
}

func (c *channel) onGossip(m []byte) error {
	result, err := c.receiver.OnGossip(m)
	c.Gossip(result)
	return err
}

// encode schedules the encoding and sending of data. It cannot encode immediately, because the
// Sender's caller may hold locks that Encode needs. It calls to with bus.mu held. If canWait is set,
// leaves get the data late.
func (c *channel) encode(encode func() [][]byte, canWait bool, to func() []peer.Name, deliver func(*channel, []byte) error) {
	b := c.node.bus
	b.mu.Lock()
	defer b.mu.Unlock()
	b.at(time.Now().Add(1), c, func() {
		var messages [][]byte
		c.guard(func() error { messages = encode(); return nil })
		b.mu.Lock()
		defer b.mu.Unlock()
		if !c.active() {
			return
		}
		for _, name := range to() {
			var held time.Duration
			if canWait && c.node.isLeaf(name) {
				held = leafDelay
			}

			for _, m := range messages {
				if len(m) > gossip.MaxMessage {
					b.stats.Oversized++
					continue
				}
				c.transmit(name, m, held, deliver)
			}
		}
	})
}

// transmit sends a copy of a message after the time held. It may be lost or duplicated. The caller holds bus.mu.
func (c *channel) transmit(to peer.Name, msg []byte, held time.Duration, deliver func(*channel, []byte) error) {
	b := c.node.bus
	b.stats.Sent++
	copies := 1
	if c.rand.Float64() < b.config.Duplicate {
		b.stats.Duplicated++
		copies = 2
	}
	for range copies {
		if c.rand.Float64() < b.config.Loss {
			b.stats.Lost++
			continue
		}
		msg, run := bytes.Clone(msg), b.runOf(to)
		delay := b.config.Delay/2 + time.Duration(c.rand.Int64N(int64(b.config.Delay)+1))
		b.at(time.Now().Add(held+max(delay, 1)), c, func() { c.arrive(to, run, func(d *channel) error { return deliver(d, msg) }) })
	}
}

// arrive passes a message to a run of a peer, if that is still reachable. The sender may have crashed since.
func (c *channel) arrive(to peer.Name, run uint64, do func(*channel) error) {
	b := c.node.bus
	b.mu.Lock()
	defer b.mu.Unlock()
	n := b.nodes[to]
	if n == nil || n.run != run || n.state != up || b.groups[to] != b.groups[c.node.self.Name] {
		b.stats.Lost++
		return
	}
	if d := n.channels[c.name]; d != nil {
		d.enqueue(func() error {
			b.mu.Lock()
			b.stats.Delivered++
			b.mu.Unlock()
			return do(d)
		})
	}
}

// enqueue queues do for the channel's goroutine. The caller holds bus.mu.
func (c *channel) enqueue(do func() error) {
	select {
	case c.inbox <- do:
	default:
		c.node.bus.stats.Overflowed++
	}
}

// tellJoined calls OnPeerJoined of a JoinReceiver.
func (c *channel) tellJoined(name peer.Name) {
	if r, ok := c.receiver.(gossip.JoinReceiver); ok {
		c.enqueue(func() error { r.OnPeerJoined(name); return nil })
	}
}

// sendState asks the receiver for its complete state, and sends or offers it.
func (c *channel) sendState(to func() []peer.Name) {
	c.enqueue(func() error {
		switch state := c.receiver.State().(type) {
		case gossip.DigestData:
			c.digests.Store(len(c.digestOf(state)) > 0)
			c.encode(encodeOffer, false, to, func(d *channel, _ []byte) error { return d.pull(c, state) })
		case gossip.Data:
			c.encode(state.Encode, false, to, (*channel).onGossip)
		}
		return nil
	})
}

// serve calls the receiver until the node crashes or the channel is closed.
func (c *channel) serve() {
	for !chans.IsClosed(c.node.down) && !chans.IsClosed(c.closed) {
		select {
		case <-c.node.down:
		case <-c.closed:
		case do := <-c.inbox:
			c.guard(do)
		}
	}
}

// guard calls the component, and records errors and panics.
func (c *channel) guard(do func() error) {
	b := c.node.bus
	note := func(count *uint64, format string, args ...any) {
		b.mu.Lock()
		defer b.mu.Unlock()
		*count++
		if len(b.faults) < maxFaults {
			b.faults = append(b.faults, fmt.Errorf("%s, channel %q: "+format, append([]any{c.node.self.Name, c.name}, args...)...))
		}
	}
	defer func() {
		if p := recover(); p != nil {
			note(&b.stats.Panics, "panic: %v\n%s", p, debug.Stack())
		}
	}()
	if err := do(); err != nil {
		note(&b.stats.Errors, "%w", err)
	}
}

// someNeighbours selects about log2 of the number of reachable peers at random. The caller holds bus.mu.
func (c *channel) someNeighbours() []peer.Name { return c.some(c.neighbours()) }

// some selects about log2 of the names at random, in place. The caller holds bus.mu.
func (c *channel) some(names []peer.Name) []peer.Name {
	c.rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names[:min(len(names), bits.Len(uint(len(names))))]
}
