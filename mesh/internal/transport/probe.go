package transport

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/wire"
)

// probe measures the round-trip time of a connection, including the time spent in queues. It is
// safe for concurrent use.
type probe struct {
	mu     sync.Mutex
	token  []byte // body of the outstanding ping
	onPong func() // called when the outstanding ping is answered; may be nil
	sent   time.Time
	rtt    time.Duration // of the last answer

	// measurements holds the pings of RoundTrip by token. They are independent of the outstanding ping,
	// which each heartbeat replaces.
	measurements map[string]chan<- time.Time
}

// RoundTrip sends a ping, and returns the time until it is answered. The neighbour must support deltas. If
// the connection ends first, the error wraps reason.ErrClosing.
func (c *Conn) RoundTrip(ctx context.Context) (time.Duration, error) {
	token, answered := newToken(), make(chan time.Time, 1)
	defer c.probe.expect(token, answered)()
	sent := time.Now()
	if err := c.Out.SendWait(ctx, pingMessage(token)); err != nil {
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

// expect passes the arrival time of the pong with a token to answered, until forget is called.
func (p *probe) expect(token []byte, answered chan<- time.Time) (forget func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.measurements == nil {
		p.measurements = map[string]chan<- time.Time{}
	}
	p.measurements[string(token)] = answered
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.measurements, string(token))
	}
}

func newToken() []byte { return binary.BigEndian.AppendUint64(nil, rand.Uint64()) }

func pingMessage(token []byte) []byte { return append([]byte{wire.TagDelta, wire.DeltaPing}, token...) }

// ping returns a new ping message.
func (p *probe) ping(now time.Time, pong func()) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pong == nil || p.onPong == nil || p.token == nil { // repeating a Ping must not invalidate the first
		p.sent, p.token = now, newToken()
	}
	p.onPong = pong
	return pingMessage(p.token)
}

// pong handles an answer.
func (p *probe) pong(body []byte, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if answered := p.measurements[string(body)]; answered != nil {
		delete(p.measurements, string(body)) // a second pong would block the reader
		answered <- now
	}
	if p.token != nil && bytes.Equal(body, p.token) {
		p.rtt, p.token = now.Sub(p.sent), nil
		if p.onPong != nil {
			p.onPong()
		}
	}
}

// last returns the latest round-trip time, or zero before the first response.
func (p *probe) last() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rtt
}
