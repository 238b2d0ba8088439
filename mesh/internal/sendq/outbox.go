// Package sendq holds the data that waits to be sent to neighbours. Each connection has an Outbox,
// and each gossip channel feeds each Outbox through a Lane. Every queue is bounded, so a slow
// neighbour cannot exhaust memory or delay other neighbours.
package sendq

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MaxUrgent limits the bytes of queued unicasts and control messages. An empty queue accepts one
	// message of any size.
	MaxUrgent = 1 << 20
	// maxRelayed is the same limit for messages of channels that are only relayed.
	maxRelayed = 1 << 20
	// maxBulk is the same limit for stream frames. The streams between two peers try to queue at most
	// half as much.
	maxBulk = 4<<20 + 64<<10
	// maxEntries is the number of topology entries per message. It keeps write buffers small.
	maxEntries = 64
)

// An Outbox holds the messages that wait to be written to one connection. In order of priority:
//
//  1. Urgent messages: heartbeats, unicasts and overlay control. Bounded in bytes.
//  2. Topology, as peer names whose entries are looked up when they are written. Bounded by the
//     number of peers.
//  3. Channel data, one item per Lane. Bounded by merging in the Lane.
//  4. Relayed messages of channels that were not joined locally. Bounded in bytes.
//  5. Stream frames, one at a time, so that they delay nothing else. Bounded in bytes.
//
// The zero value is an empty Outbox. It is safe for concurrent use, and it keeps the slices that are
// passed to it.
type Outbox struct {
	mu      sync.Mutex
	urgent  messageQueue
	relayed messageQueue
	bulk    messageQueue
	topo    map[peer.Name]topology.ConnList // the base of each change
	topoAll bool                            // send the whole topology
	flush   bool                            // the queued topology may be written
	fenced  bool                            // but not before Unfence
	ready   []Work
	writer  func()        // starts a writer; nil before Start
	writing bool          // a writer is running
	closed  bool          // further messages are refused
	room    chan struct{} // closed when the urgent queue is emptied; nil while nobody waits

	batch   batch
	dropped atomic.Uint64
}

// Work is the batch of output that a writer takes from an Outbox in one step.
type Work struct {
	Messages [][]byte
	Topology []topology.Change // the entries to be sent
	All      bool              // send the entries of all peers
	Bulk     bool              // nothing else refers to Messages, so the writer may recycle them
	Done     func()            // if not nil, call it once Messages have been written
}

type messageQueue struct {
	list  [][]byte
	bytes int
}

func (q *messageQueue) fits(msg []byte, limit int) bool {
	return q.bytes == 0 || q.bytes+len(msg) <= limit
}

func (q *messageQueue) push(msg []byte) { q.list, q.bytes = append(q.list, msg), q.bytes+len(msg) }

func (q *messageQueue) take() (list [][]byte) {
	list, *q = q.list, messageQueue{}
	return list
}

// takeOne removes the oldest message.
func (q *messageQueue) takeOne() [][]byte {
	if len(q.list) == 1 {
		return q.take()
	}
	msg := q.list[0]
	q.list[0], q.list, q.bytes = nil, q.list[1:], q.bytes-len(msg)
	return [][]byte{msg}
}

// Start begins delivery. From now on, the Outbox calls writer whenever it has work and no writer is
// running. writer must not block; it starts a goroutine that calls Next until Idle reports true.
func (o *Outbox) Start(writer func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.writer = writer
	o.wakeLocked()
}

func (o *Outbox) wakeLocked() {
	if o.writer != nil && !o.writing && !o.closed && !o.emptyLocked() {
		o.writing = true
		o.writer()
	}
}

// Send queues an urgent message. The error wraps reason.ErrQueueFull or reason.ErrClosing.
func (o *Outbox) Send(msg []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.sendLocked(msg)
}

func (o *Outbox) sendLocked(msg []byte) error {
	if o.closed {
		return reason.ErrClosing
	}
	if !o.urgent.fits(msg, MaxUrgent) {
		o.dropped.Add(1)
		return fmt.Errorf("%w: %d bytes queued", reason.ErrQueueFull, o.urgent.bytes)
	}
	o.urgent.push(msg)
	o.wakeLocked()
	return nil
}

// SendWait is like Send, but waits for room until ctx is done.
func (o *Outbox) SendWait(ctx context.Context, msg []byte) error {
	for {
		o.mu.Lock()
		if o.closed || o.urgent.fits(msg, MaxUrgent) {
			err := o.sendLocked(msg)
			o.mu.Unlock()
			return err
		}
		if o.room == nil {
			o.room = make(chan struct{})
		}
		room := o.room
		o.mu.Unlock()
		select {
		case <-room:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", reason.ErrQueueFull, ctx.Err())
		}
	}
}

// Relay queues a message of a channel that was not joined locally, or drops it if the queue is full.
func (o *Outbox) Relay(msg []byte) { o.offer(&o.relayed, maxRelayed, msg) }

// SendBulk queues a stream frame, or drops it if the queue is full. The caller gives up msg.
func (o *Outbox) SendBulk(msg []byte) { o.offer(&o.bulk, maxBulk, msg) }

func (o *Outbox) offer(q *messageQueue, limit int, msg []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed || !q.fits(msg, limit) {
		o.dropped.Add(1)
		return
	}
	q.push(msg)
	o.wakeLocked()
}

// AddTopology queues changes until the next FlushTopology. A nil slice stands for the whole topology.
// An entry that changes several times is sent once, relative to its first base.
func (o *Outbox) AddTopology(changes []topology.Change) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if changes == nil {
		o.topoAll = true
	}
	if o.topo == nil && len(changes) > 0 {
		o.topo = make(map[peer.Name]topology.ConnList, len(changes))
	}
	for _, c := range changes {
		if _, queued := o.topo[c.Name]; !queued || c.Base == "" {
			o.topo[c.Name] = c.Base
		}
	}
	if len(o.topo) > topology.MaxPeers { // many of these peers must have left
		o.topo, o.topoAll = nil, true
	}
}

// OmitTopology unqueues entries that the neighbour turned out to have already.
func (o *Outbox) OmitTopology(names []peer.Name) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, n := range names {
		delete(o.topo, n)
	}
}

// FlushTopology releases the queued entries for writing and reports whether there are any.
func (o *Outbox) FlushTopology() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.flush = o.topoAll || len(o.topo) > 0
	o.wakeLocked()
	return o.flush
}

// Fence holds further topology entries back until Unfence, so that newer versions can still replace them. It
// does nothing and reports false while released entries are waiting to be written.
func (o *Outbox) Fence() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.flush {
		return false
	}

	o.fenced = true
	return true
}

// Unfence ends the effect of Fence.
func (o *Outbox) Unfence() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.fenced = false
	o.wakeLocked()
}

// pushData queues a lane's encoded item. The writer calls done after writing it.
func (o *Outbox) pushData(messages [][]byte, done func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed {
		o.ready = append(o.ready, Work{Messages: messages, Done: done})
		o.wakeLocked()
	}
}

// Idle reports whether the Outbox is empty. If so, the writer must exit, and the next message starts
// a new writer.
func (o *Outbox) Idle() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.writing = !o.emptyLocked()
	return !o.writing
}

func (o *Outbox) emptyLocked() bool {
	return len(o.urgent.list) == 0 && len(o.relayed.list) == 0 && len(o.bulk.list) == 0 && len(o.ready) == 0 && !o.topologyDueLocked()
}

func (o *Outbox) topologyDueLocked() bool { return o.flush && !o.fenced }

// Next removes and returns the work with the highest priority. It reports false if there is no work.
func (o *Outbox) Next() (w Work, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case len(o.urgent.list) > 0:
		w.Messages = o.urgent.take()
		o.signalRoomLocked()
	case o.topologyDueLocked():
		w.All, o.topoAll = o.topoAll, false
		if !w.All {
			w.Topology = o.takeTopologyLocked()
		}
		if w.All || len(o.topo) == 0 {
			o.topo, o.flush = nil, false
		}
	case len(o.ready) > 0:
		w, o.ready[0] = o.ready[0], Work{} // an idle connection must not pin the data
		o.ready = o.ready[1:]
	case len(o.relayed.list) > 0:
		w.Messages = o.relayed.take()
	case len(o.bulk.list) > 0:
		w.Messages, w.Bulk = o.bulk.takeOne(), true
	default:
		return w, false
	}
	return w, true
}

func (o *Outbox) takeTopologyLocked() []topology.Change {
	changes := make([]topology.Change, 0, min(len(o.topo), maxEntries))
	for name, base := range o.topo {
		if len(changes) == maxEntries {
			break
		}
		changes = append(changes, topology.Change{Name: name, Base: base})
		delete(o.topo, name)
	}
	return changes
}

func (o *Outbox) signalRoomLocked() {
	if o.room != nil {
		close(o.room)
		o.room = nil
	}
}

// Close drops all queued messages and refuses further messages.
func (o *Outbox) Close() {
	o.batch.take()

	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed, o.flush, o.topoAll, o.topo, o.ready = true, false, false, nil, nil
	o.urgent, o.relayed, o.bulk = messageQueue{}, messageQueue{}, messageQueue{}
	o.signalRoomLocked()
}

// Stats is a snapshot of an Outbox.
type Stats struct {
	Messages int    // queued messages and channel items
	Entries  int    // queued topology entries
	Dropped  uint64 // messages that did not fit
}

// Stats returns the current queue lengths and the number of drops.
func (o *Outbox) Stats() Stats {
	o.mu.Lock()
	defer o.mu.Unlock()
	return Stats{
		Messages: len(o.urgent.list) + len(o.relayed.list) + len(o.bulk.list) + len(o.ready),
		Entries:  len(o.topo),
		Dropped:  o.dropped.Load(),
	}
}
