package simhost

import (
	"slices"
	"sync"
	"time"
)

// A Delay makes some of a daemon's input late. It applies to the later runs of the daemon too. Its
// functions are called one at a time for each host, and a nil function delays nothing.
type Delay struct {
	// Segment returns how late a TCP segment is. The data behind it waits too.
	Segment func() time.Duration
	// Channel returns the delay of a gossip or RPC channel; see simdelay.Network.
	Channel func(name string) time.Duration
}

// AddDelay applies a delay until remove is called.
func (h *Host) AddDelay(d *Delay) (remove func()) {
	h.delays.mu.Lock()
	defer h.delays.mu.Unlock()
	h.delays.list = append(h.delays.list, d)

	return func() {
		h.delays.mu.Lock()
		defer h.delays.mu.Unlock()
		h.delays.list = slices.DeleteFunc(h.delays.list, func(other *Delay) bool { return other == d })
	}
}

// delays are the delays of one host. If several apply, the longest counts.
type delays struct {
	mu   sync.Mutex
	list []*Delay
}

func (ds *delays) ofSegment() (longest time.Duration) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	for _, d := range ds.list {
		if d.Segment != nil {
			longest = max(longest, d.Segment())
		}
	}
	return longest
}

func (ds *delays) ofChannel(name string) (longest time.Duration) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	for _, d := range ds.list {
		if d.Channel != nil {
			longest = max(longest, d.Channel(name))
		}
	}
	return longest
}
