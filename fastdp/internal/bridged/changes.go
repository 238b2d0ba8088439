package bridged

import (
	"sync"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// maxChanged bounds the addresses that wait for an update. With more addresses, the update covers everything.
const maxChanged = 1024

// changes collects the addresses whose forwarding decisions have changed. It is safe for concurrent use.
type changes struct {
	mu   sync.Mutex
	all  bool
	macs []overlay.MAC // may have duplicates
}

func (c *changes) add(change vswitch.Change) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.all = c.all || change == (vswitch.Change{}) || len(c.macs) == maxChanged; !c.all {
		c.macs = append(c.macs, change.Station)
	}
}

// take returns the addresses and forgets them. all is true if any decision may have changed.
func (c *changes) take() (macs []overlay.MAC, all bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	macs, all = c.macs, c.all
	c.macs, c.all = nil, false
	return macs, all
}
