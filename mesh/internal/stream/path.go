package stream

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// minFlight and maxFlight bound the congestion window. Released relays queue 1 MiB per connection
	// and drop the rest, so the streams of one pair of peers stay well below that.
	minFlight = 2 * maxSegment
	maxFlight = 512 << 10

	// maxQueueDelay is the rise in round-trip time that counts as congestion. Every hop is a TCP
	// connection, so a slow link drops nothing: it fills socket buffers, in which gossip waits too.
	maxQueueDelay = 100 * time.Millisecond

	// The retransmission timeout starts at the value of RFC 6298. Its floor is above Linux's 200 ms,
	// so that TCP gets the first chance to repair a lost packet.
	initialRTO = time.Second
	minRTO     = 300 * time.Millisecond
	// maxBackoff caps the doubling of the timeout, so that a stream resumes soon after a reroute.
	maxBackoff = 2 * time.Second
)

// A path holds the streams to one peer. They share a congestion window and take turns in using it.
type path struct {
	congestion
	peer     peer.Name
	uid      peer.UID
	answered bool             // the peer has sent a frame, so it supports streams
	conns    map[uint64]*Conn // by local ID
	inbound  int              // how many of conns the peer has opened
	ready    []*Conn          // streams that may have a segment to send
}

// schedule gives c a turn, and sends segments round-robin while the congestion window has room.
func (p *path) schedule(c *Conn, now time.Time) {
	p.enqueue(c)
	for len(p.ready) > 0 && p.inFlight < p.window {
		next := p.ready[0]
		p.ready[0], p.ready = nil, p.ready[1:]
		next.queued = false
		if next.sendSegment(now) {
			p.enqueue(next)
		}
		next.armTimer(now)
	}
}

func (p *path) enqueue(c *Conn) {
	if !c.queued && c.err == nil {
		c.queued = true
		p.ready = append(p.ready, c)
	}
}

// congestion is an AIMD congestion controller with slow start, as in RFC 5681, and the round-trip
// estimator of RFC 6298. Sizes are in bytes.
type congestion struct {
	window, threshold, inFlight int
	srtt, rttVar, minRTT        time.Duration
	sampled                     bool
	reduced                     time.Time // when the window was last reduced
}

func newCongestion() congestion { return congestion{window: 2 * minFlight, threshold: maxFlight} }

// grow widens the window after n bytes were acknowledged.
func (c *congestion) grow(n int) {
	if c.window >= c.threshold {
		n = n * maxSegment / c.window
	}
	c.window = min(c.window+n, maxFlight)
}

// reduce halves the window because of a segment sent at sentAt, at most once per round trip.
func (c *congestion) reduce(sentAt, now time.Time) {
	if !sentAt.Before(c.reduced) {
		c.window = max(c.window/2, minFlight)
		c.threshold, c.reduced = c.window, now
	}
}

// sample records the round-trip time of a segment that was sent only once.
func (c *congestion) sample(sentAt, now time.Time) {
	rtt := now.Sub(sentAt)
	if !c.sampled {
		c.sampled, c.srtt, c.rttVar, c.minRTT = true, rtt, rtt/2, rtt
	}
	c.rttVar += ((c.srtt - rtt).Abs() - c.rttVar) / 4
	c.srtt += (rtt - c.srtt) / 8
	c.minRTT = min(c.minRTT, rtt)
	if rtt <= c.minRTT+maxQueueDelay {
		return
	}
	if c.threshold == minFlight && !sentAt.Before(c.reduced) {
		c.minRTT = rtt // the delay persists with the smallest window, so the route has become longer
	}
	c.reduce(sentAt, now)
}

// rto returns the retransmission timeout after the given number of consecutive timeouts.
func (c *congestion) rto(timeouts int) time.Duration {
	base := initialRTO
	if c.sampled {
		base = c.srtt + max(4*c.rttVar, minRTO)
	}
	return max(base, min(base<<min(timeouts, 4), maxBackoff))
}
