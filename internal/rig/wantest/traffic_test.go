package wantest

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/packet/neighbour"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	pingType   = 0x88b6 // an EtherType for experiments
	pingLength = 98     // like the frames of the ping command
	broadcast  = peer.Name(0xffffffffffff)
)

// A ping is a request or its reply. Containers have the MAC addresses of their hosts' names.
type ping struct {
	to, from peer.Name
	reply    bool
	number   uint32
	sent     int64 // in Unix nanoseconds
}

func (p ping) frame(length int) []byte {
	b := binary.BigEndian.AppendUint16(p.from.AppendBytes(p.to.AppendBytes(nil)), pingType)
	b = binary.BigEndian.AppendUint32(b, p.number)
	b = binary.BigEndian.AppendUint64(b, uint64(p.sent))
	if p.reply {
		b = append(b, 1)
	}
	return append(b, make([]byte, length-len(b))...)
}

func parsePing(b []byte) (p ping, ok bool) {
	if len(b) < pingLength || binary.BigEndian.Uint16(b[12:]) != pingType {
		return p, false
	}

	name := func(b []byte) peer.Name { return peer.Name(binary.BigEndian.Uint64(b) >> 16) }
	return ping{
		to: name(b), from: name(b[6:]), number: binary.BigEndian.Uint32(b[14:]),
		sent: int64(binary.BigEndian.Uint64(b[18:])), reply: b[26] == 1,
	}, true
}

func gratuitousARP(mac []byte, addr netip.Addr) []byte { return neighbour.ARPRequest(mac, addr, addr) }

// serve is the host's container. Its replies are short, like TCP's acknowledgements.
func (h *host) serve(ctx context.Context) {
	for {
		select {
		case frame := <-h.port.Written():
			if p, ok := parsePing(frame); ok {
				h.handle(p)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (h *host) handle(p ping) {
	h.mu.Lock()
	defer h.mu.Unlock()

	switch {
	case p.to == broadcast:
		h.requests[p]++
	case p.to != h.name:
	case p.reply:
		h.trips[p.number] = append(h.trips[p.number], time.Since(time.Unix(0, p.sent)))
	default:
		p.to, p.from, p.reply = p.from, p.to, true
		_ = h.port.Inject(p.frame(pingLength))
	}
}

func (h *host) send(to peer.Name, length int) ping {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.sent++
	p := ping{to: to, from: h.name, number: h.sent, sent: time.Now().UnixNano()}
	_ = h.port.Inject(p.frame(length))
	return p
}

// A result summarizes a series of pings.
type result struct {
	median, slowest  time.Duration
	lost, duplicated int
	longestGap       time.Duration // of consecutive lost pings
}

// ping sends pings for a time, and waits three seconds for the last replies.
func (h *host) ping(to *host, interval, total time.Duration) result {
	return h.stream(to, pingLength, interval, total)
}

// stream is like ping, with requests of any length.
func (h *host) stream(to *host, length int, interval, total time.Duration) (r result) {
	var numbers []uint32
	for range total / interval {
		numbers = append(numbers, h.send(to.name, length).number)
		time.Sleep(interval)
	}
	time.Sleep(3 * time.Second)

	h.mu.Lock()
	defer h.mu.Unlock()

	var trips []time.Duration
	var gap time.Duration
	for _, number := range numbers {
		replies := h.trips[number]
		delete(h.trips, number)
		if len(replies) == 0 {
			r.lost++
			gap += interval
			r.longestGap = max(r.longestGap, gap)
			continue
		}

		gap = 0
		r.duplicated += len(replies) - 1
		trips = append(trips, replies[0])
	}

	if len(trips) > 0 {
		slices.Sort(trips)
		r.median = trips[len(trips)/2]
		r.slowest = trips[len(trips)-1]
	}
	return r
}

// A change is a move of one host's frames to another relay, or to or from a direct path.
type change struct {
	at  time.Time
	via peer.Name
}

func (c change) String() string { return c.at.Format("15:04:05.000 via ") + c.via.String() }

// watch records the changes of the path to another host, until stop is called.
func (h *host) watch(to *host) (stop func() []change) {
	var mu sync.Mutex
	var changes []change
	via := h.path(to).Via

	unwatch := h.Switch.Forwarder().Watch(func(vswitch.Change) {
		mu.Lock()
		defer mu.Unlock()

		if now := h.path(to).Via; now != via {
			via = now
			changes = append(changes, change{time.Now(), via})
		}
	})

	return func() []change {
		unwatch()
		mu.Lock()
		defer mu.Unlock()
		return changes
	}
}
