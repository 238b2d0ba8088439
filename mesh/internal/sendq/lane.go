package sendq

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxSources limits how many originators have a broadcast waiting in a Lane. The oldest is dropped.
	maxSources = 1024
	// maxServed is the size in bytes up to which the items of a Lane share one write.
	maxServed = 32 << 10
	// MaxUpdate is the size in bytes above which comparing digests is cheaper than sending an update. It is
	// about the size of the DNS digest of a large cluster.
	MaxUpdate = 32 << 10
)

// A Lane holds the data that one channel has to send over one connection (section 5.6 of
// docs/protocol/weavenet-mesh.md): at most one gossip item, and one broadcast item per originator.
// New data is merged into these items while earlier data is being written, so a slow connection
// needs only as much memory as the merged state.
//
//	idle --Push--> queued in Encoder --encode--> queued in Outbox --write--> queued in Encoder
//	  ^                                  |
//	  +---------- nothing to send -------+
//
// Any goroutine may call Push in any state.
type Lane struct {
	encoder      *Encoder
	out          *Outbox
	offer        func() bool
	closed       atomic.Bool
	needsUpdates atomic.Bool
	busy         atomic.Bool // the lane is not idle; cleared with mu held

	mu         sync.Mutex // held while merging, but not while encoding or writing
	gossip     *Item
	broadcasts map[peer.Name]*Item
	order      []peer.Name // keys of broadcasts, oldest first
}

// SetNeedsUpdates records whether the neighbour lacks a digest. It would then respond to an offer by pulling
// the complete state, so no offer replaces an update.
func (l *Lane) SetNeedsUpdates(needs bool) { l.needsUpdates.Store(needs) }

// Push adds a broadcast that originated at src, or gossip if src is zero.
func (l *Lane) Push(src peer.Name, it *Item) {
	l.add(src, it)
	l.wake()
	l.out.Release()
}

// PushLater is like Push, but the item waits for up to delay, or until other data is sent over the
// connection. Items that arrive meanwhile are merged into it.
func (l *Lane) PushLater(src peer.Name, it *Item, delay time.Duration) {
	l.add(src, it)
	l.out.hold(l, delay)
}

func (l *Lane) add(src peer.Name, it *Item) {
	if l.closed.Load() {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	var err error
	if src == 0 {
		l.gossip, err = l.gossip.merge(it)
	} else {
		err = l.pushBroadcastLocked(src, it)
	}
	if err != nil {
		l.encoder.fault("merge", err)
	}
}

// wake hands an idle lane to its Encoder. It does not take l.mu, so that it never waits for an application
// that is merging.
func (l *Lane) wake() {
	if !l.busy.Swap(true) {
		l.enqueue()
	}
}

func (l *Lane) pushBroadcastLocked(src peer.Name, it *Item) (err error) {
	have := l.broadcasts[src]
	if have == nil {
		if l.broadcasts == nil {
			l.broadcasts = map[peer.Name]*Item{}
		}
		if len(l.order) == maxSources {
			delete(l.broadcasts, l.order[0])
			l.order = l.order[1:]
			l.encoder.counters.Dropped.Add(1)
		}
		l.order = append(l.order, src)
	}
	l.broadcasts[src], err = have.merge(it)
	return err
}

// take removes one item, gossip first. If there is no item and mayIdle is set, the lane becomes idle.
func (l *Lane) take(mayIdle bool) (src peer.Name, it *Item) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if it = l.gossip; it != nil {
		l.gossip = nil
		return 0, it
	}
	if len(l.order) == 0 {
		l.busy.Store(!mayIdle)
		return 0, nil
	}
	src = l.order[0]
	it, l.order = l.broadcasts[src], l.order[1:]
	delete(l.broadcasts, src)
	return src, it
}

// enqueue hands the lane to its Encoder. It does not take l.mu, so that a connection's writer never
// waits for an application that is merging.
func (l *Lane) enqueue() {
	e := l.encoder
	e.mu.Lock()
	if !l.closed.Load() {
		e.lanes = append(e.lanes, l)
	}
	e.mu.Unlock()
	chans.Wake(e.wake)
}

// Close detaches the lane from its Encoder after the connection has ended.
func (l *Lane) Close() {
	l.closed.Store(true)
	e := l.encoder
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lanes = slices.DeleteFunc(e.lanes, func(have *Lane) bool { return have == l })
}

// An Encoder encodes the data of one channel for all of its lanes. It has a goroutine of its own, so
// an application that blocks while encoding delays only its own channel.
type Encoder struct {
	channel  string
	self     peer.Name
	counters *Counters
	fault    func(op string, err error)
	wake     chan struct{}

	mu    sync.Mutex
	lanes []*Lane // lanes that may have data, each at most once
}

// NewEncoder returns the Encoder of a channel. It reports errors of the application to fault.
func NewEncoder(channel string, self peer.Name, c *Counters, fault func(op string, err error)) *Encoder {
	return &Encoder{channel: channel, self: self, counters: c, fault: fault, wake: make(chan struct{}, 1)}
}

// NewLane returns a lane that feeds out. Before it sends an update above MaxUpdate, it calls offer, and
// discards the update if offer reports that anti-entropy will deliver the data.
func (e *Encoder) NewLane(out *Outbox, offer func() bool) *Lane {
	return &Lane{encoder: e, out: out, offer: offer}
}

// Backlog returns the number of lanes that are waiting for the Encoder.
func (e *Encoder) Backlog() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.lanes)
}

// Run encodes data until ctx is done.
func (e *Encoder) Run(ctx context.Context) {
	for {
		select {
		case <-e.wake:
		case <-ctx.Done():
			return
		}
		e.mu.Lock()
		lanes := e.lanes
		e.lanes = nil
		e.mu.Unlock()
		for _, l := range lanes {
			if ctx.Err() != nil {
				return
			}
			e.serve(l)
		}
	}
}

// serve moves the next items from a lane to its Outbox.
func (e *Encoder) serve(l *Lane) {
	var messages [][]byte
	for size := 0; size < maxServed; {
		src, it := l.take(len(messages) == 0)
		if it == nil {
			break
		}
		it.once.Do(func() { it.messages, it.size = e.encode(src, it.Data) })
		if it.Update && it.size > MaxUpdate && !l.needsUpdates.Load() && l.offer() {
			continue
		}
		for _, msg := range it.messages {
			e.counters.CountSent(len(msg))
		}
		messages, size = append(messages, it.messages...), size+it.size
	}
	if len(messages) > 0 {
		l.out.pushData(messages, l.enqueue)
	}
}

func (e *Encoder) encode(src peer.Name, data gossip.Data) (messages [][]byte, size int) {
	var pieces [][]byte
	err := Guard(func() error {
		pieces = data.Encode()
		return nil
	})
	if err != nil {
		e.fault("encode", err)
	}
	tag := byte(wire.TagBroadcast)
	if src == 0 {
		tag, src = wire.TagGossip, e.self
	}
	for _, p := range pieces {
		if len(p) > gossip.MaxMessage {
			e.fault("encode", fmt.Errorf("%w: %d bytes, limit %d", reason.ErrTooLong, len(p), gossip.MaxMessage))
			continue
		}
		msg := wire.EncodeMessage(tag, e.channel, src, 0, p)
		messages, size = append(messages, msg), size+len(msg)
	}
	return messages, size
}
