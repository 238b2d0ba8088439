package overlay

import (
	"context"
	"sync"
	"time"
)

// A container that cannot resolve an address repeats its ARP request or neighbour solicitation only once
// a second, which would add up to a second to every partition. The switch therefore keeps the latest
// requests, and floods them again when more peers become reachable.
const (
	requestMaxAge = 1200 * time.Millisecond // the retransmission interval plus replayDelay
	maxRequests   = 64
	maxRequestLen = 128
	arpLen        = 28 // for IPv4 over Ethernet (RFC 826)

	// replayDelay gives the returning peer time to learn its own routes, which it needs to reply.
	replayDelay = 100 * time.Millisecond
)

// recentRequests is a ring of the latest address resolution requests from this host. It is safe for
// concurrent use.
type recentRequests struct {
	mu   sync.Mutex
	next int
	ring [maxRequests]struct {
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
	if len(frame) < HeaderLen || len(frame) > maxRequestLen || frame[0]&1 == 0 {
		return false
	}
	if arp := frame[HeaderLen:]; string(frame[12:14]) == "\x08\x06" && len(arp) >= arpLen {
		operation, senderIP, targetIP := arp[6:8], arp[14:18], arp[24:28]
		return string(operation) == "\x00\x01" && string(senderIP) != string(targetIP)
	}
	return string(frame[:3]) == "\x33\x33\xff"
}

func (r *recentRequests) add(now time.Time, frame []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	slot := &r.ring[r.next]
	slot.at, slot.len = now, copy(slot.data[:], frame)
	r.next = (r.next + 1) % maxRequests
}

// recent returns copies of the requests that their senders have not had time to repeat.
func (r *recentRequests) recent(now time.Time) (frames []Frame) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, slot := range r.ring {
		if now.Sub(slot.at) < requestMaxAge {
			frames = append(frames, Frame{Data: slot.data[:slot.len]})
		}
	}
	return frames
}

// replayRequests floods the recent requests whenever the number of reachable peers has grown.
func (s *Switch) replayRequests(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer s.forwarder.Watch(func(c Change) {
		if c.Station == (MAC{}) {
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	})()
	reachable := len(s.forwarder.Routes().Peers())
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		before := reachable
		if reachable = len(s.forwarder.Routes().Peers()); reachable <= before {
			continue
		}
		select {
		case <-time.After(replayDelay):
		case <-ctx.Done():
			return
		}
		var b batch
		for _, f := range s.requests.recent(time.Now()) {
			if at, _ := s.forwarder.Station(MAC(f.Data[6:12])); at == s.self { // the sender has not moved away
				s.apply(&b, s.forwarder.Outbound(MAC(f.Data)), &f)
			}
		}
		s.flush(&b, true)
	}
}
