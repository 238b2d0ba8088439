package compose

import (
	"context"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/link/floodfilter"
)

// leafNetworks holds what the flood filter of a leaf is derived from.
type leafNetworks struct {
	universe netip.Prefix
	changed  chan struct{} // the cluster's networks have changed

	mu     sync.Mutex
	joined *floodfilter.Filter // nil if this peer's networks are unknown, or too many
	exist  bool                // the cluster has named networks
}

// SetLocalNetworks says whether this peer has members in the default network, and lists the IPv4 subnets of the
// named networks in which it has members. A leaf then stops getting the flooded frames of all other networks.
// Call SetLocalNetworks before a new member can send its first frame. It does not block.
func (e *Engines) SetLocalNetworks(inDefault bool, subnets []netip.Prefix) {
	l := e.leaf
	if l == nil {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.joined = nil
	if len(subnets) <= floodfilter.MaxSubnets {
		sorted := slices.SortedFunc(slices.Values(subnets), netip.Prefix.Compare)
		l.joined = &floodfilter.Filter{Range: l.universe, Default: inDefault, Subnets: sorted}
	}
	e.announceFilter()
}

// followNetworks tracks whether the cluster has named networks, until ctx is done.
func (e *Engines) followNetworks(ctx context.Context) error {
	for l := e.leaf; ; {
		exist := len(e.Networks.List()) > 0

		l.mu.Lock()
		l.exist = exist
		e.announceFilter()
		l.mu.Unlock()

		select {
		case <-l.changed:
		case <-ctx.Done():
			return nil
		}
	}
}

// announceFilter must be called with e.leaf.mu held.
func (e *Engines) announceFilter() {
	// A neighbour with Open vSwitch applies a filter in user space. Without named networks, that would gain nothing.
	var filter *floodfilter.Filter
	if e.leaf.exist {
		filter = e.leaf.joined
	}
	e.Switch.Forwarder().Hooks().Filters.Announce(filter)
}
