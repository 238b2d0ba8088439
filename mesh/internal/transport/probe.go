package transport

import (
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/wire"
)

// A stamp is the body of a ping: the time from the start of the connection until the ping was queued. Each
// response therefore yields a round-trip time, however many pings are outstanding.
type stamp time.Duration

func (s stamp) message() []byte {
	return binary.BigEndian.AppendUint64([]byte{wire.TagDelta, wire.DeltaPing}, uint64(s))
}

// probe sends and evaluates the pings of a connection. It is safe for concurrent use.
type probe struct {
	started time.Time

	mu       sync.Mutex
	sample   Sample
	base     baseRTT
	sent     stamp // of the last ping
	answered stamp // of the last ping that was answered
	waiting  map[stamp]chan<- time.Time

	fence    stamp // of the outstanding ping that has followed topology entries, or zero
	unfenced int   // the cost of the entries written since the last such ping
}

// Sample returns the latest measurement of the connection.
func (c *Conn) Sample() Sample {
	c.probe.mu.Lock()
	defer c.probe.mu.Unlock()
	return c.probe.sample
}

// RoundTrip sends a ping, and returns the time until it is answered. The neighbour has then read all earlier
// messages. It must support deltas. If the connection ends first, the error wraps reason.ErrClosing.
func (c *Conn) RoundTrip(ctx context.Context) (time.Duration, error) {
	answered, sent := make(chan time.Time, 1), time.Now()
	ping, forget := c.probe.expect(sent, answered)
	defer forget()
	if err := c.Out.SendWait(ctx, ping); err != nil {
		return 0, err
	}

	select {
	case at := <-answered:
		return at.Sub(sent), nil
	case <-c.ctx.Done():
		return 0, reason.ErrClosing
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// begin takes the handshake, which needs about two round trips, as the first measurement. Under overload, the
// first deadlines would otherwise pass before the first response.
func (p *probe) begin(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()

	rtt := now.Sub(p.started) / 2
	p.sample = Sample{At: now, RTT: rtt, Base: min(rtt, maxBaseRTT)}
}

// rtt returns the round-trip time of the last answered ping, or zero if there is none.
func (p *probe) rtt() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.answered == 0 {
		return 0
	}
	return p.sample.RTT
}

// nextLocked returns the stamp for a new ping. Stamps are unique, even if the clock is coarse.
func (p *probe) nextLocked(now time.Time) stamp {
	p.sent = max(p.sent+1, stamp(now.Sub(p.started)))
	if !p.sample.Pending() {
		p.sample.Asked = now
	}
	return p.sent
}

// ping returns a new ping message.
func (p *probe) ping(now time.Time) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.nextLocked(now).message()
}

// expect is like ping, and passes the arrival time of the response to answered, until forget is called.
func (p *probe) expect(now time.Time, answered chan<- time.Time) (ping []byte, forget func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waiting == nil {
		p.waiting = map[stamp]chan<- time.Time{}
	}

	s := p.nextLocked(now)
	p.waiting[s] = answered
	return s.message(), func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.waiting, s)
	}
}

// pong handles the response to a ping. It reports whether the connection has just become late, which may be
// congestion or merely the end of an outage. Another ping has to tell.
func (p *probe) pong(body []byte, now time.Time) (pingAgain bool) {
	if len(body) != 8 {
		return false
	}
	s := stamp(binary.BigEndian.Uint64(body))

	p.mu.Lock()
	defer p.mu.Unlock()
	if answered := p.waiting[s]; answered != nil {
		delete(p.waiting, s) // a second pong would block the reader
		answered <- now
	}
	if s <= p.answered || s > p.sent {
		return false
	}

	last := p.sample
	rtt := max(0, now.Sub(p.started)-time.Duration(s))
	p.sample = Sample{At: now, RTT: rtt, Base: p.base.update(rtt, now)}
	if s != p.sent {
		p.sample.Asked = p.started.Add(time.Duration(p.sent))
	}
	p.answered = s

	sent := now.Add(-rtt)
	retested := !sent.Before(last.At) && last.Congestion(sent) > 0
	return p.sample.late() && !retested && !p.sample.Pending()
}
