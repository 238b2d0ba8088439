package stream

import (
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// minFlight and maxFlight bound the congestion window. The maximum fills 1 Gbit/s up to a round-trip
	// time of 130 ms.
	minFlight = 2 * maxSegment
	maxFlight = 16 << 20
	// baseFlight replaces maxFlight behind a relay without streams. Such a relay has one queue of 1 MiB for
	// frames and for its own control messages.
	baseFlight = 512 << 10
	// headroom is how far the window may exceed the measured bandwidth-delay product. The excess waits in
	// the queue before the slowest hop, or else raises the next measurement.
	headroom = 1 << 20
	// maxBurst is the most bytes that a stream sends at once after a pause. It is half the capacity
	// of a connection's send queue.
	maxBurst = 2 << 20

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
	ready    []*Conn          // streams that may have a segment to send
}

// schedule gives c a turn, and sends segments round-robin while the congestion window has room.
func (p *path) schedule(c *Conn, now time.Time) {
	p.window = min(p.window, p.inFlight+maxBurst)
	p.enqueue(c)
	for len(p.ready) > 0 && p.inFlight < p.window {
		next := p.ready[0]
		p.ready = dropFirst(p.ready)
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
// estimator of RFC 6298. TCP hides most losses, so the window is also limited by the measured bandwidth
// and by queueing delay. Sizes are in bytes.
type congestion struct {
	window, threshold, inFlight int
	ceiling                     int         // limits window; follows the bandwidth-delay product
	oldRelay                    func() bool // see Config.OldRelay

	srtt, rttVar, minRTT time.Duration
	sampled              bool
	drained              bool      // nothing was in flight at some time since the last sample
	delayed              bool      // the last sample shows a queue
	reduced              time.Time // when the window was last reduced

	roundStart time.Time // a round ends when a segment sent after this time is acknowledged
	product    int       // the bandwidth-delay product in the last round
	delivered  int       // bytes acknowledged in this round
}

func newCongestion(oldRelay func() bool) congestion {
	return congestion{window: 2 * minFlight, threshold: maxFlight, ceiling: baseFlight, oldRelay: oldRelay}
}

// sent records the transmission of n bytes.
func (c *congestion) sent(n int) {
	c.drained = c.drained || c.inFlight == 0
	c.inFlight += n
}

// acked records the acknowledgement of n bytes, and widens the window.
func (c *congestion) acked(n int) {
	c.inFlight -= n
	c.delivered += n
	switch {
	case c.delayed:
		n = 0
	case c.window >= c.threshold:
		// One segment per round trip would take ten seconds to repair a loss at 1 Gbit/s and 50 ms.
		n = max(n*maxSegment/c.window, n/16)
	}
	c.window = min(c.window+n, c.ceiling)
}

// reduce halves the window because of a segment sent at sentAt, at most once per round trip. A mere delay
// only has to drain a queue. It does not end slow start, because it also arises while TCP is starting.
func (c *congestion) reduce(sentAt, now time.Time, loss bool) {
	if sentAt.Before(c.reduced) {
		return
	}
	half := max(c.window/2, minFlight)
	if loss {
		c.window, c.threshold = half, half
	} else {
		c.window = max(half, min(c.product, c.window))
	}
	c.reduced = now
}

// sample records the round-trip time of a segment that was sent only once.
func (c *congestion) sample(sentAt, now time.Time) {
	rtt := now.Sub(sentAt)
	if !c.sampled {
		c.sampled, c.srtt, c.rttVar = true, rtt, rtt/2
	}
	c.rttVar += ((c.srtt - rtt).Abs() - c.rttVar) / 4
	c.srtt += (rtt - c.srtt) / 8
	// The route may have become longer during a pause, and it has if a delay persists with the smallest window.
	if rtt < c.minRTT || c.drained || c.window == minFlight && !sentAt.Before(c.reduced) {
		c.minRTT, c.drained = rtt, false
	}
	c.delayed = rtt > c.minRTT+maxQueueDelay/2
	if rtt > c.minRTT+maxQueueDelay {
		c.reduce(sentAt, now, false)
	}
	if !sentAt.Before(c.roundStart) && now.After(c.roundStart) {
		c.endRound(now)
	}
}

// endRound sets the ceiling from the bandwidth of the last round trip. The extra eighth lets the window
// outgrow its own measurement even where the headroom is small by comparison.
func (c *congestion) endRound(now time.Time) {
	c.product = int(float64(c.delivered) * min(1, float64(c.minRTT)/float64(now.Sub(c.roundStart))))
	c.ceiling = min(c.product+c.product/8+headroom, maxFlight)
	if c.oldRelay() {
		c.ceiling = baseFlight
	}
	c.roundStart, c.delivered = now, 0
}

// rto returns the retransmission timeout after the given number of consecutive timeouts.
func (c *congestion) rto(timeouts int) time.Duration {
	base := initialRTO
	if c.sampled {
		base = c.srtt + max(4*c.rttVar, minRTO)
	}
	return max(base, min(base<<min(timeouts, 4), maxBackoff))
}
