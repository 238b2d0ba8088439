package stream

import (
	"errors"
	"slices"
	"time"
)

const (
	// bufferSize is the capacity of a stream's send buffer and of its receive buffer. It equals
	// maxFlight, so that a single stream can use the whole congestion window.
	bufferSize = maxFlight
	// maxUnacked is how many segments may be unacknowledged. It is the width of frame.sack.
	maxUnacked = 64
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
	size     int    // bytes in segments
	finished bool   // the FIN has been queued

	offset, limit uint64 // bytes sent so far, and how many the other end allows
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
		last.data, p = append(last.data, p[:n]...), p[n:]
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
	i := slices.IndexFunc(b.segments[:b.sent], func(s segment) bool { return s.state == lost })
	if i < 0 {
		if i = b.sent; i == len(b.segments) || i == maxUnacked || b.blocked() {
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
	cc.inFlight += s.cost()
	return b.first + uint64(i), s
}

// acknowledge applies the acknowledgement fields of f. It reports whether a segment was new to them.
func (b *sendBuffer) acknowledge(f *frame, cc *congestion, now time.Time) (progress bool, err error) {
	if f.ack > b.first+uint64(b.sent) {
		return false, errProtocol
	}
	b.limit = max(b.limit, f.limit)
	for i := range b.segments[:b.sent] {
		s, seq := &b.segments[i], b.first+uint64(i)
		if s.state == acked || seq >= f.ack && f.sack>>(seq-f.ack)&1 == 0 {
			continue
		}
		if s.state == inFlight {
			cc.inFlight -= s.cost()
			cc.grow(s.cost())
		}
		if !s.resent { // otherwise it is unknown which copy arrived (Karn's algorithm)
			cc.sample(s.sentAt, now)
			b.newestAcked = max(b.newestAcked, s.order)
		}
		s.state, progress = acked, true
	}
	for b.first < f.ack {
		b.size -= len(b.segments[0].data)
		b.segments[0], b.segments = segment{}, b.segments[1:]
		b.first++
		b.sent--
	}
	if b.newestAcked > reorderTolerance {
		b.markLost(b.newestAcked-reorderTolerance, cc, now)
	}
	return progress, nil
}

// markLost schedules the segments in flight up to the given transmission for retransmission.
func (b *sendBuffer) markLost(upTo uint64, cc *congestion, now time.Time) {
	for i := range b.segments[:b.sent] {
		if s := &b.segments[i]; s.state == inFlight && s.order <= upTo {
			s.state = lost
			cc.inFlight -= s.cost()
			cc.reduce(s.sentAt, now)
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
	b.segments, b.sent, b.size = nil, 0, 0
}

// A recvBuffer puts segments in order and holds their data until the application reads it.
type recvBuffer struct {
	chunks   [][]byte          // data that is ready to be read
	early    map[uint64][]byte // segments that arrived before segment next
	next     uint64            // the first missing segment
	sack     uint64            // bit i is set if early has segment next+i
	size     int               // bytes in chunks and early
	consumed uint64            // bytes read so far
	finished bool              // the FIN and everything before it have arrived
}

// limit returns how many bytes the other end may send in total.
func (b *recvBuffer) limit() uint64 { return b.consumed + bufferSize }

// add stores a copy of a segment, unless it is a duplicate.
func (b *recvBuffer) add(seq uint64, data []byte) error {
	if seq < b.next || b.sack>>(seq-b.next)&1 != 0 {
		return nil
	}
	if b.finished || seq-b.next >= maxUnacked || b.size+len(data) > bufferSize {
		return errProtocol
	}
	if b.early == nil {
		b.early = map[uint64][]byte{}
	}
	b.early[seq] = slices.Clone(data)
	b.sack |= 1 << (seq - b.next)
	b.size += len(data)
	for ; b.sack&1 != 0 && !b.finished; b.next, b.sack = b.next+1, b.sack>>1 {
		b.push(b.early[b.next])
		delete(b.early, b.next)
	}
	return nil
}

// push appends the next segment. Small segments are joined, because a chunk per byte would take many
// times bufferSize.
func (b *recvBuffer) push(data []byte) {
	switch last := len(b.chunks) - 1; {
	case len(data) == 0:
		b.finished = true
	case last >= 0 && len(b.chunks[last])+len(data) <= 4<<10:
		b.chunks[last] = append(b.chunks[last], data...)
	default:
		b.chunks = append(b.chunks, data)
	}
}

func (b *recvBuffer) read(p []byte) (n int) {
	for n < len(p) && len(b.chunks) > 0 {
		k := copy(p[n:], b.chunks[0])
		n += k
		if b.chunks[0] = b.chunks[0][k:]; len(b.chunks[0]) == 0 {
			b.chunks[0], b.chunks = nil, b.chunks[1:]
		}
	}
	b.size -= n
	b.consumed += uint64(n)
	return n
}

// skip drops the data that is ready, as if it had been read.
func (b *recvBuffer) skip() {
	for _, chunk := range b.chunks {
		b.size -= len(chunk)
		b.consumed += uint64(len(chunk))
	}
	b.chunks = nil
}
