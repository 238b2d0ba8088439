package transport

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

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
}

// ping returns a new ping message.
func (p *probe) ping(now time.Time, pong func()) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pong == nil || p.onPong == nil || p.token == nil { // repeating a Ping must not invalidate the first
		p.sent, p.token = now, binary.BigEndian.AppendUint64(nil, rand.Uint64())
	}
	p.onPong = pong
	return append([]byte{wire.TagDelta, wire.DeltaPing}, p.token...)
}

// pong handles an answer.
func (p *probe) pong(body []byte, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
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
