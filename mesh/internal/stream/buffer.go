package stream

import (
	"errors"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/block"
)

const (
	// bufferSize is the initial capacity of a stream's send buffer and of its receive buffer.
	bufferSize = baseFlight
	// sackBits is the width of frame.sack.
	sackBits = 64
	// maxUnacked is how far a segment may be ahead of the first missing segment.
	maxUnacked = 2 * maxFlight / maxSegment
	// maxSmall is the number of unacknowledged segments from which small writes are coalesced.
	maxSmall = 8
	// reorderTolerance is how many later segments must arrive before a segment counts as lost.
	reorderTolerance = 3
)

var errProtocol = errors.New("the peer violated the stream protocol")

type segmentState byte

const (
	unsent segmentState = iota
	inFlight
	lost
	acked
)

// A segment is the unit of retransmission. A segment without data is the FIN.
type segment struct {
	data   []byte
	state  segmentState
	resent bool
	order  uint64 // the value of sendBuffer.transmissions when the segment was last sent
	sentAt time.Time
}

// cost returns how much of the congestion window the segment takes.
func (s *segment) cost() int { return headerLen + len(s.data) }

// A sendBuffer holds written data until the other end has acknowledged it.
type sendBuffer struct {
	segments []segment
	first    uint64 // the number of segments[0]
	sent     int    // how many of segments have been sent at least once
	lost     int    // how many of segments wait for retransmission
	size     int    // bytes in segments
	capacity int    // the size at which writers block
	wide     bool   // the other end has grown its receive window
	released bool   // limit has been cut back, and no segment has been acknowledged since
	finished bool   // the FIN has been queued

	offset, limit uint64 // bytes sent so far, and how many the other end allows
	ackedOffset   uint64 // bytes before segments[0]
	transmissions uint64
	newestAcked   uint64 // the highest segment.order that is known to have arrived
}

func (b *sendBuffer) write(p []byte) {
	b.size += len(p)
	for len(p) > 0 {
		if n := len(b.segments); n == b.sent || len(b.segments[n-1].data) == maxSegment {
			b.segments = append(b.segments, segment{})
		}
		last := &b.segments[len(b.segments)-1]
		n := min(len(p), maxSegment-len(last.data))
		last.data, p = block.Append(last.data, p[:n]), p[n:]
	}
}

func (b *sendBuffer) finish() {
	if !b.finished {
		b.finished, b.segments = true, append(b.segments, segment{})
	}
}

// done reports whether the FIN and everything before it have been acknowledged.
func (b *sendBuffer) done() bool { return b.finished && len(b.segments) == 0 }

// blocked reports whether the next new segment exceeds the other end's receive window.
func (b *sendBuffer) blocked() bool {
	return b.sent < len(b.segments) && b.offset+uint64(len(b.segments[b.sent].data)) > b.limit
}

// next marks the next segment as sent and returns it, or returns nil if no segment may be sent now.
// Retransmissions come first.
func (b *sendBuffer) next(cc *congestion, now time.Time) (seq uint64, s *segment) {
	i := b.sent
	if b.lost > 0 {
		i = slices.IndexFunc(b.segments, func(s segment) bool { return s.state == lost })
		b.lost--
	} else {
		if i == len(b.segments) || i == maxUnacked || b.blocked() {
			return 0, nil
		}
		n := len(b.segments[i].data)
		if i >= maxSmall && i == len(b.segments)-1 && n < maxSegment && !b.finished {
			return 0, nil
		}
		b.sent++
		b.offset += uint64(n)
	}
	b.transmissions++
	s = &b.segments[i]
	s.resent, s.state, s.order, s.sentAt = s.state == lost, inFlight, b.transmissions, now
	cc.sent(s.cost())
	return b.first + uint64(i), s
}

// acknowledge applies the acknowledgement fields of f. It reports whether a segment was new to them.
func (b *sendBuffer) acknowledge(f *frame, cc *congestion, now time.Time) (progress bool, err error) {
	if f.ack > b.first+uint64(b.sent) {
		return false, errProtocol
	}
	b.raiseLimit(f)
	selective := f.sack != 0 || f.kind == kindAck && f.seq > f.ack
	end := f.ack
	if selective {
		end = b.first + uint64(b.sent)
	}
	for seq := b.first; seq < end; seq++ {
		if s := &b.segments[seq-b.first]; s.state != acked && f.acknowledges(seq) {
			b.arrived(s, cc, now)
			progress = true
		}
	}
	for b.first < f.ack {
		data := b.segments[0].data
		b.size -= len(data)
		b.ackedOffset += uint64(len(data))
		block.Put(data)
		b.segments = dropFirst(b.segments)
		b.first++
		b.sent--
	}
	// The other end cannot have read more than it has acknowledged.
	b.wide = b.wide || b.limit > b.ackedOffset+bufferSize
	if selective && b.newestAcked > reorderTolerance {
		b.markLost(b.newestAcked-reorderTolerance, cc, now)
	}
	return progress, nil
}

// raiseLimit applies f.limit. A frame that the other end sent before it received kindIdle must not restore
// the released window. Only frames that acknowledge a later segment are certain to be more recent.
func (b *sendBuffer) raiseLimit(f *frame) {
	switch {
	case f.ack < b.first:
	case f.ack == b.first && b.released:
		b.limit = max(b.limit, min(f.limit, b.ackedOffset+bufferSize))
	default:
		b.limit, b.released = max(b.limit, f.limit), false
	}
}

// arrived records the first acknowledgement of a segment.
func (b *sendBuffer) arrived(s *segment, cc *congestion, now time.Time) {
	if s.state == inFlight {
		cc.acked(s.cost())
	} else {
		b.lost--
	}
	if !s.resent { // otherwise it is unknown which copy arrived (Karn's algorithm)
		cc.sample(s.sentAt, now)
		b.newestAcked = max(b.newestAcked, s.order)
	}
	s.state = acked
}

// markLost schedules the segments in flight up to the given transmission for retransmission.
func (b *sendBuffer) markLost(upTo uint64, cc *congestion, now time.Time) {
	for i := range b.segments[:b.sent] {
		if s := &b.segments[i]; s.state == inFlight && s.order <= upTo {
			s.state = lost
			b.lost++
			cc.inFlight -= s.cost()
			cc.reduce(s.sentAt, now, true)
		}
	}
}

// discard drops all data and returns its share of the congestion window.
func (b *sendBuffer) discard(cc *congestion) {
	for i := range b.segments[:b.sent] {
		if s := &b.segments[i]; s.state == inFlight {
			cc.inFlight -= s.cost()
		}
	}
	b.segments, b.sent, b.lost, b.size = nil, 0, 0, 0
}

// A recvBuffer puts segments in order and holds their data until the application reads it.
type recvBuffer struct {
	chunks   [][]byte          // data that is ready to be read
	start    int               // how much of chunks[0] has been read
	early    map[uint64][]byte // segments that arrived before segment next
	next     uint64            // the first missing segment
	size     int               // unread bytes in chunks and early
	window   int               // the most that size may become
	consumed uint64            // bytes read so far
	finished bool              // the FIN and everything before it have arrived
}

// limit returns how many bytes the other end may send in total.
func (b *recvBuffer) limit() uint64 { return b.consumed + uint64(b.window) }

// sack returns the value for frame.sack.
func (b *recvBuffer) sack() (bits uint64) {
	for i := uint64(0); i < sackBits && len(b.early) > 0; i++ {
		if _, ok := b.early[b.next+i]; ok {
			bits |= 1 << i
		}
	}
	return bits
}

// add stores a copy of a segment, unless it is a duplicate.
func (b *recvBuffer) add(seq uint64, data []byte) error {
	if _, have := b.early[seq]; have || seq < b.next {
		return nil
	}
	if b.finished || seq-b.next >= maxUnacked || b.size+len(data) > b.window {
		return errProtocol
	}
	b.size += len(data)
	if seq > b.next {
		if b.early == nil {
			b.early = map[uint64][]byte{}
		}
		b.early[seq] = slices.Clone(data)
		return nil
	}
	for more := true; more && !b.finished; data, more = b.early[b.next] {
		b.push(data)
		delete(b.early, b.next)
		b.next++
	}
	return nil
}

// push appends the next segment. It fills every chunk, because a chunk per segment could take many times
// the memory that the window allows.
func (b *recvBuffer) push(data []byte) {
	b.finished = len(data) == 0
	for len(data) > 0 {
		if n := len(b.chunks); n == 0 || len(b.chunks[n-1]) == maxSegment {
			b.chunks = append(b.chunks, nil)
		}
		last := &b.chunks[len(b.chunks)-1]
		n := min(len(data), maxSegment-len(*last))
		*last, data = block.Append(*last, data[:n]), data[n:]
	}
}

func (b *recvBuffer) read(p []byte) (n int) {
	for n < len(p) && len(b.chunks) > 0 {
		k := copy(p[n:], b.chunks[0][b.start:])
		b.consume(k)
		n += k
	}
	return n
}

// skip drops the data that is ready, as if it had been read.
func (b *recvBuffer) skip() {
	for len(b.chunks) > 0 {
		b.consume(len(b.chunks[0]) - b.start)
	}
}

// consume removes n bytes from the first chunk.
func (b *recvBuffer) consume(n int) {
	b.size -= n
	b.consumed += uint64(n)
	if b.start += n; b.start == len(b.chunks[0]) {
		block.Put(b.chunks[0])
		b.chunks = dropFirst(b.chunks)
		b.start = 0
	}
}

// dropFirst removes the first element of a queue. An emptied queue keeps its capacity, so that an
// exchange of requests and responses does not allocate a queue for every message.
func dropFirst[T any](queue []T) []T {
	clear(queue[:1])
	if len(queue) == 1 {
		return queue[:0]
	}
	return queue[1:]
}
