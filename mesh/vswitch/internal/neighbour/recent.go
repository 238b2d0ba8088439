package neighbour

import (
	"context"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
)

// A container that cannot resolve an address repeats its ARP request or neighbour solicitation only once
// a second, which would add up to a second to every partition. The switch therefore keeps the latest
// requests, and floods them again when more peers become reachable.
const (
	requestMaxAge = 1200 * time.Millisecond // the retransmission interval plus replayDelay
	maxRecent     = 64
	maxRequestLen = 128

	// replayDelay gives the returning peer time to learn its own routes, which it needs to reply.
	replayDelay = 100 * time.Millisecond
)

// Recent is a ring of the latest address resolution requests from this host. It is safe for
// concurrent use.
type Recent struct {
	mu   sync.Mutex
	next int
	ring [maxRecent]struct {
		at   time.Time
		len  int
		data [maxRequestLen]byte
	}
}

// isResolution reports whether a frame is a broadcast ARP request or goes to an IPv6 solicited-node group.
//
// Gratuitous ARP does not count. Nobody waits for an answer to it, and if the address has moved to
// another host in the meantime, a repetition would point every ARP cache back to the previous owner.
func isResolution(frame []byte) bool {
	if len(frame) < ether.HeaderLen || len(frame) > maxRequestLen || frame[0]&1 == 0 {
		return false
	}
	if arp := frame[ether.HeaderLen:]; string(frame[12:14]) == "\x08\x06" && len(arp) >= arpLen {
		operation, senderIP, targetIP := arp[6:8], arp[14:18], arp[24:28]
		return string(operation) == "\x00\x01" && string(senderIP) != string(targetIP)
	}
	return string(frame[:3]) == "\x33\x33\xff"
}

// Add keeps a copy of a frame from this host if it is a request.
func (r *Recent) Add(now time.Time, frame []byte) {
	if !isResolution(frame) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	slot := &r.ring[r.next]
	slot.at, slot.len = now, copy(slot.data[:], frame)
	r.next = (r.next + 1) % maxRecent
}

// recent returns copies of the requests that their senders have not had time to repeat.
func (r *Recent) recent(now time.Time) (frames [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, slot := range r.ring {
		if now.Sub(slot.at) < requestMaxAge {
			frames = append(frames, slot.data[:slot.len])
		}
	}
	return frames
}

// Replay passes the recent requests to flood whenever more peers have become reachable, until ctx is done.
// watch registers a function to call when the routes have changed. Counting the peers of a large mesh is
// expensive, so it is done only while there are recent requests.
func (r *Recent) Replay(ctx context.Context, watch func(func()) (stop func()), routes func() overlay.Routes, flood func(frame []byte)) {
	changed := make(chan struct{}, 1)
	defer watch(func() { chans.Wake(changed) })()
	for current := routes(); ; {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		before := current
		current = routes()
		if len(r.recent(time.Now())) == 0 || len(current.Peers()) <= len(before.Peers()) {
			continue
		}
		if backoff.Sleep(ctx, replayDelay) == nil {
			for _, frame := range r.recent(time.Now()) {
				flood(frame)
			}
		}
	}
}
