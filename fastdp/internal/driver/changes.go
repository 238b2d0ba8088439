package driver

import (
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// maxChanged limits the MAC addresses that are queued for revalidation. If the queue overflows, all
// flows are revalidated.
const maxChanged = 4096

// changes collects the MAC addresses whose flows have to be revalidated. It is safe for concurrent use.
type changes struct {
	// generation grows with each change. A result that was translated before a change may be outdated.
	generation atomic.Uint64
	wake       chan struct{} // something has been added

	mu   sync.Mutex
	all  bool
	macs map[overlay.MAC]struct{}
}

func newChanges() *changes {
	return &changes{wake: make(chan struct{}, 1), macs: map[overlay.MAC]struct{}{}}
}

func (c *changes) add(ch vswitch.Change) {
	c.generation.Add(1)
	c.mu.Lock()
	if ch.Station == (overlay.MAC{}) || len(c.macs) >= maxChanged {
		c.all = true
	} else {
		c.macs[ch.Station] = struct{}{}
	}
	c.mu.Unlock()
	chans.Wake(c.wake)
}

// take returns and clears the queued MAC addresses. all is true if every flow must be revalidated.
func (c *changes) take() (macs map[overlay.MAC]struct{}, all bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	macs, all = c.macs, c.all
	c.macs, c.all = map[overlay.MAC]struct{}{}, false
	return macs, all
}
