// Package fq schedules the frames that wait for a CPU or for the uplink, following FQ-CoDel (RFC 8290).
// It has no goroutines, sockets or clock. docs/design/queueing.md explains the design.
//
// The queues of the kernel are FIFOs, in which a small flow waits behind bulk flows. A reader that
// falls behind therefore reads ahead, and alternates between reading and forwarding:
//
//	for {
//		frames, batchIsFull := read(q.Empty()) // blocks only if no frame is waiting
//		if q.Admit(batchIsFull) {
//			q.Add(now, source, frames)
//		} else {
//			forward(frames)
//		}
//		q.Serve(now)
//	}
//
// A queue from [ForUplink] holds every outgoing frame instead. Its user calls [Queue.Take] whenever
// the uplink has room.
package fq

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// ReadBytes is the size at which a reader should end a batch. A larger batch would not stay in
	// the CPU's cache.
	ReadBytes = 192 << 10
	// ArenaSize holds such a batch, whose last frame may be a GSO frame of MaxFrame bytes.
	ArenaSize = ReadBytes + MaxFrame
	// MaxFrame is the length of the largest IP packet with its Ethernet header and VLAN tags, rounded up.
	MaxFrame = 1<<16 + headroom

	// A turn forwards at most TurnFrames frames, and ends once it has reached turnBytes. A sparse
	// flow may have to wait for one turn, whereas shorter turns need more system calls. The limit
	// in bytes amounts to two GSO frames, or about 0.2 ms.
	TurnFrames = 64
	turnBytes  = 120 << 10

	// maxReadAhead is the number of consecutive turns that may serve only sparse flows. Without
	// a limit, a flood that arrives faster than it can be read would stop all bulk flows.
	maxReadAhead = 3
	// sparseFrames is the length of those turns. With full turns, the reader would never get ahead of
	// a flood that is spread over many flows, each of which looks sparse until it has a backlog.
	sparseFrames = 8

	// maxMemory limits the buffers of the waiting frames. At 13 Gbit/s, that amounts to CoDel's target.
	maxMemory = 8 << 20

	// numFlows is the number of hash buckets. Flows that share a bucket are treated as one flow.
	numFlows = 4096

	// quantum is the credit that a flow gets in each round, and so the largest burst of a sparse flow.
	// It covers TCP's initial window. frameCost is added to the length of each frame, because
	// small frames cost nearly as much CPU time as large frames do.
	quantum   = 32 << 10
	frameCost = 1 << 10
)

// A Source is a port or link whose frames wait in a Queue. Several queues may share it.
type Source struct {
	// Forward is called with frames whose turn has come. Their memory is valid until
	// the next call of the Queue.
	Forward  func([]overlay.Frame)
	Counters *Counters
}

// Counters holds the fields of an [overlay.QueueStatus]. It is safe for concurrent use.
type Counters struct{ Marked, Dropped, Overflows atomic.Uint64 }

// Status returns the counters.
func (c *Counters) Status() overlay.QueueStatus {
	return overlay.QueueStatus{Marked: c.Marked.Load(), Dropped: c.Dropped.Load(), Overflows: c.Overflows.Load()}
}

// A Queue has a FIFO for each flow. The zero value is an empty queue for frames that wait for a CPU. It
// allocates its memory when the first frame has to wait. A Queue is not safe for concurrent use.
type Queue struct {
	tuning     tuning
	flows      *[numFlows]flow
	classifier classifier
	round      flowList // all active flows, in the order of their turns
	sparse     flowList // the flows that may go before their turn
	frames     int
	buffers    buffers

	more      bool // the last read has left frames in the kernel
	readAhead int  // reads since bulk flows were last served

	turn  []*entry
	batch []overlay.Frame
}

// Empty reports whether no frame is waiting.
func (q *Queue) Empty() bool { return q.frames == 0 }

// Admit is called after each read. more is true if the batch was full, so that the kernel may have
// more frames. Admit reports whether the batch must be added to the queue. If it returns false,
// nothing is waiting, and the caller forwards the frames itself.
func (q *Queue) Admit(more bool) bool {
	q.more = more
	if more || !q.Empty() {
		return true
	}
	q.endBacklog()
	return false
}

// endBacklog forgets the flows of an empty queue. The classifier does not see the frames that are forwarded
// directly, so the next backlog may begin with fragments whose flow is unknown. They stay ahead of their
// flow's later packets only if all flows start afresh, in the order of their arrival.
func (q *Queue) endBacklog() {
	q.sparse.clear()
	q.round.clear()
	q.classifier.known = 0
}

// Add copies frames into the queue. If the queue is full, the flow that uses the most memory loses
// its oldest frames.
func (q *Queue) Add(now time.Time, from *Source, frames []overlay.Frame) {
	q.add(now, from, frames, false)
}

// Arena returns ArenaSize bytes into which the caller can read or decrypt a batch for AddArena.
func (q *Queue) Arena() []byte { return q.buffers.arena().data }

// AddArena is like Add for frames that lie in the result of Arena. It may keep that memory instead of
// copying the frames, so the caller must call Arena again.
func (q *Queue) AddArena(now time.Time, from *Source, frames []overlay.Frame) {
	long := 0
	for i := range frames {
		if n := len(frames[i].Data); n >= minShared {
			long += n
		}
	}
	q.add(now, from, frames, long >= ArenaSize/2)
}

func (q *Queue) add(now time.Time, from *Source, frames []overlay.Frame, keepArena bool) {
	if q.flows == nil {
		q.flows = new([numFlows]flow)
		q.classifier.init()
		q.tuning = cmp.Or(q.tuning, cpuTuning())
	}
	for i := range frames {
		switch f := &frames[i]; {
		case keepArena && len(f.Data) >= minShared:
			q.push(now, from, q.buffers.share(f))
		case f.Segments.Protocol != 0 && len(f.Data) > q.tuning.maxGSO:
			q.pushParts(now, from, f)
		default:
			q.push(now, from, q.buffers.copy(f))
		}
	}
	if keepArena {
		q.buffers.current = nil
	}
	for q.buffers.used > q.tuning.memory && !q.Empty() {
		q.shed()
	}
}

// push appends an entry to its flow.
func (q *Queue) push(now time.Time, from *Source, e *entry) {
	e.from, e.added = from, now
	f := &q.flows[q.classifier.hash(&e.frame)%numFlows]
	if !f.round.listed {
		f.credit = q.tuning.quantum
		q.round.push(&f.round, f)
	}
	if f.first == nil && !f.sparse.listed {
		q.sparse.push(&f.sparse, f)
	}
	f.push(e)
	q.frames++
}

// shed drops frames of the largest flow. It drops several, so that a flood does not cause a search
// for each of its frames.
func (q *Queue) shed() {
	const maxShed = 64 << 10 // bytes
	f := q.round.largest()
	for keep := max(f.memory/2, f.memory-maxShed); f.memory > keep; {
		e := q.take(f)
		e.from.Counters.Overflows.Add(1)
		q.buffers.release(e)
	}
}

// take removes the first frame of a flow.
func (q *Queue) take(f *flow) *entry {
	q.frames--
	return f.pop()
}

// Serve forwards the frames of one turn. While the kernel has more frames, most
// turns serve only sparse flows, so that the reader soon reaches the end of the kernel's queue.
func (q *Queue) Serve(now time.Time) {
	q.readAhead++
	sparseOnly := q.more && q.readAhead <= maxReadAhead
	limit := TurnFrames
	if sparseOnly {
		limit = sparseFrames
	} else {
		q.readAhead = 0
	}

	q.fillTurn(now, limit, turnBytes, sparseOnly)
	q.Forward()
	q.Release()
}

// Take begins a turn, which ends with the first frame that reaches the given number of bytes. Unless the
// queue is empty, the turn has at least one frame. The caller must call Forward and then Release.
func (q *Queue) Take(now time.Time, bytes int) {
	q.fillTurn(now, TurnFrames, min(max(bytes, 1), turnBytes), false)
}

func (q *Queue) fillTurn(now time.Time, maxFrames, maxBytes int, sparseOnly bool) {
	for bytes := 0; len(q.turn) < maxFrames && bytes < maxBytes; {
		e := q.next(now, sparseOnly)
		if e == nil {
			break
		}
		q.turn = append(q.turn, e)
		bytes += len(e.frame.Data)
	}
}

// Forward passes the frames of the turn to their sources. It touches nothing but the turn, so Add
// and Empty may be called while it runs.
func (q *Queue) Forward() {
	for i, e := range q.turn {
		q.batch = append(q.batch, e.frame)
		if i+1 == len(q.turn) || q.turn[i+1].from != e.from {
			e.from.Forward(q.batch)
			clear(q.batch)
			q.batch = q.batch[:0]
		}
	}
}

// Release ends the turn, and recycles the memory of its frames.
func (q *Queue) Release() {
	for _, e := range q.turn {
		q.buffers.release(e)
	}
	clear(q.turn)
	q.turn = q.turn[:0]
}

// next removes the next frame by deficit round robin. It returns nil if there is no such frame.
//
// A flow whose queue was empty may spend its credit before its turn. Credit is renewed only in the
// round, so such flows cannot starve bulk flows. Two differences from RFC 8290 make up for the
// large quantum: a flow may go early several times in one round, and it cannot overdraw its credit.
// The GSO frame of a bulk flow therefore never counts as sparse.
func (q *Queue) next(now time.Time, sparseOnly bool) *entry {
	for {
		list := &q.sparse
		if list.first == nil && !sparseOnly {
			list = &q.round
		}
		if list.first == nil {
			return nil
		}
		switch f := list.first.flow; {
		case f.first != nil && q.cost(f.first) <= f.credit:
			e := q.take(f)
			if !f.codel.signal(&q.tuning, now, now.Sub(e.added), f.first == nil) || e.signal() {
				f.credit -= q.cost(e)
				return e
			}
			q.buffers.release(e)
		case f.first != nil && list == &q.round:
			f.credit += q.tuning.quantum
			list.pop()
			list.push(&f.round, f)
		default:
			list.pop()
		}
	}
}

func (q *Queue) cost(e *entry) int { return q.tuning.frameCost + len(e.frame.Data) }
