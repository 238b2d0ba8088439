package simhost

import (
	"sync"
	"time"
)

// stormRate is far more datagrams per second than workloads and daemons send.
const stormRate = 10_000

// A stormBreaker ends a storm of datagrams. The underlay has no limit on its rate, so a loop that copies
// frames would otherwise use all memory. It is safe for concurrent use.
type stormBreaker struct {
	mu      sync.Mutex
	since   time.Time
	packets int
}

// count counts a packet. tripped is true from the first packet beyond the rate, and first only for that packet.
func (b *stormBreaker) count() (tripped, first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.packets <= stormRate && time.Since(b.since) >= time.Second {
		b.since = time.Now()
		b.packets = 0
	}

	b.packets++
	return b.packets > stormRate, b.packets == stormRate+1
}
