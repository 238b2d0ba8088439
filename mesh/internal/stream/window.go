package stream

import (
	"strings"
	"time"
)

// The methods in this file size the buffers of a stream. Their callers hold Mux.mu.

const (
	// budget limits how far the buffers of all streams together may grow beyond bufferSize.
	budget = 128 << 20
	// ackEvery is how many full segments share an acknowledgement once the receive window has grown, and
	// ackDelay is how long the first of them may wait. On a fast path, an acknowledgement costs as much
	// as a segment.
	ackEvery = 8
	ackDelay = 2 * time.Millisecond
	// ackEverySmall replaces ackEvery for shorter segments. It keeps the sender below maxSmall, where the
	// sender would wait for an acknowledgement.
	ackEverySmall = maxSmall / 2
	// idleAfter is how long a stream may take for bufferSize bytes before it counts as idle. It is shorter
	// than keepalive, so that a silent stream releases its window at the first keepalive.
	idleAfter = keepalive / 2
)

// resize returns the new capacity of a buffer, which is as close to want as the budget allows.
func (m *Mux) resize(have, want int) int {
	want = max(bufferSize, min(want, maxFlight, have+budget-m.stats.ReservedBytes))
	m.stats.ReservedBytes += want - have
	return want
}

// requestWindow asks for a receive window that exceeds the buffered data, once for every bufferSize bytes.
// n is the length of the new segment that has just been sent. System services keep their small buffers,
// because these are the queues of unicasts.
func (c *Conn) requestWindow(n int, now time.Time) {
	if c.out.offset%bufferSize < uint64(n) && !strings.HasPrefix(c.service, SystemPrefix) {
		c.requested = now
		c.send(kindProbe, uint64(2*c.out.size), nil)
	}
}

// releaseWindow lets the other end shrink its receive window if the stream is idle, so that other
// streams can use the memory budget. limit is the flow-control limit that the other end has just
// advertised. If a kindIdle frame is lost, that limit stays high, and the frame is sent again.
func (c *Conn) releaseWindow(limit uint64, now time.Time) {
	keep := c.out.offset + bufferSize
	if limit > keep && len(c.out.segments) == 0 && now.Sub(c.requested) >= idleAfter {
		c.requested, c.out.released, c.out.limit = now, true, min(c.out.limit, keep)
		c.send(kindIdle, c.out.first, nil)
	}
}

// grantWindow handles such a request. A larger window is useless if the application does not keep up.
func (c *Conn) grantWindow(want uint64) {
	c.wanted = int(min(want, maxFlight))
	if c.in.size > max(c.in.window/2, c.wanted/4) {
		c.wanted = bufferSize
	}
	c.in.window = c.mux.resize(c.in.window, max(c.in.window, c.wanted))
}

// reclaimWindow returns the unused part of the receive window to the budget, except for bufferSize bytes.
// The other end must have released the window, or the stream must have ended.
func (c *Conn) reclaimWindow() {
	c.wanted = 0
	c.in.window = c.mux.resize(c.in.window, min(c.in.window, c.in.size+bufferSize))
}

// shrinkWindow returns unwanted space to the budget after n bytes were read. It cannot return more,
// because the other end may rely on the limit that it has been told.
func (c *Conn) shrinkWindow(n int) {
	c.in.window = c.mux.resize(c.in.window, min(c.in.window, max(c.in.window-n, c.wanted)))
}

// fitSendBuffer leaves room for bufferSize bytes beyond the unacknowledged data.
func (c *Conn) fitSendBuffer() {
	if c.out.wide {
		c.out.capacity = c.mux.resize(c.out.capacity, int(c.out.offset-c.out.ackedOffset)+bufferSize)
	}
}

// delayAck reports whether the acknowledgement of a frame can wait. inOrder says whether the frame
// carried the next segment, and no later segment had arrived.
func (c *Conn) delayAck(f *frame, inOrder bool, now time.Time) bool {
	if !inOrder || f.kind != kindData {
		return false
	}

	var limit int
	switch full := len(f.payload) == maxSegment; {
	case full && c.in.window > bufferSize:
		limit = ackEvery
	case !full && c.out.offset > 0:
		// Data flows both ways, so the next request or response will probably carry the acknowledgement.
		limit = ackEverySmall
	default:
		return false
	}

	c.unacked++
	if c.unacked == 1 {
		c.ackBy = now.Add(ackDelay)
		c.armTimer(now)
	}
	return c.unacked < limit
}
