package routing

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/node/internal/store"
)

// A Mark says whether the host routes between the overlay and other networks for other machines. It is the user's
// choice, or remains from a route. The marks are ordered: each one closes more than the one before.
type Mark int8

const (
	// Unrestricted lets the host route, unless it is a gateway.
	Unrestricted Mark = iota - 1
	// Unmarked leaves the choice to the settings. By default, the host does not route.
	Unmarked
	// ClosedOutbound remains from a named network's route. The workloads of other hosts cannot leave the overlay
	// via the host, and the settings decide about the connections into the default network.
	ClosedOutbound
	// Closed remains from a route of the default network. The host does not route, whatever its settings are.
	Closed
	// Restricted is like Closed, but the user has chosen it.
	Restricted
)

// restrictions is the state of Restrictions. It is not modified in place.
type restrictions struct {
	mark Mark
	// closed lists, by network ID, the subnets that the network's exit routes must not lead to. A subnet belongs
	// to the exit route of its own IP version. It outlasts that route, so removing the route and adding it again
	// opens nothing.
	closed map[string][]netip.Prefix
}

// storedRestrictions is the stored form of restrictions.
type storedRestrictions struct {
	Unrestricted bool `json:"unrestricted,omitempty"`
	Restricted   bool `json:"restricted,omitempty"`
	// Outbound and Inbound are the closed directions. Release 0.9 knows only these flags, and sets them for a gateway.
	Outbound bool                      `json:"outbound,omitempty"`
	Inbound  bool                      `json:"inbound,omitempty"`
	Closed   map[string][]netip.Prefix `json:"closed,omitempty"`
}

// Restrictions stores what the host refuses to forward, apart from the limits that follow from its present routes.
// Unlike a Manager, it also exists on a host without an address range. It is safe for concurrent use.
type Restrictions struct {
	store *store.Store

	mu  sync.Mutex                   // held while now is replaced
	now atomic.Pointer[restrictions] // never nil
}

// OpenRestrictions loads the stored restrictions.
func OpenRestrictions(s *store.Store) (*Restrictions, error) {
	var stored storedRestrictions
	if _, err := s.Lookup(store.KeyRestrictions, &stored); err != nil {
		return nil, fmt.Errorf("read the host's restrictions in the state file: %w", err)
	}

	now := restrictions{closed: stored.Closed}
	switch {
	case stored.Restricted:
		now.mark = Restricted
	case stored.Inbound:
		now.mark = Closed
	case stored.Outbound:
		now.mark = ClosedOutbound
	case stored.Unrestricted:
		now.mark = Unrestricted
	}

	r := &Restrictions{store: s}
	r.now.Store(&now)
	return r, nil
}

// Mark returns the host's mark. It does not block.
func (r *Restrictions) Mark() Mark { return r.now.Load().mark }

// SetMark replaces the host's mark, and has it stored. The caller flushes the store, and refreshes the firewall.
func (r *Restrictions) SetMark(mark Mark) {
	r.change(func(next *restrictions) { next.mark = mark })
}

// keepClosed preserves the directions that a route of a network has closed, unless the user has asked the host to route.
func (r *Restrictions) keepClosed(networkID string) {
	mark := ClosedOutbound
	if networkID == "" {
		mark = Closed
	}

	r.change(func(next *restrictions) {
		if next.mark != Unrestricted {
			next.mark = max(next.mark, mark)
		}
	})
}

// closed returns the closed subnets by network ID. The caller must not change them.
func (r *Restrictions) closed() map[string][]netip.Prefix { return r.now.Load().closed }

// change lets edit change a copy of the restrictions, and has the result stored if it differs. edit must not
// change the elements of a slice.
func (r *Restrictions) change(edit func(next *restrictions)) {
	r.mu.Lock()
	defer r.mu.Unlock()

	old := r.now.Load()
	next := restrictions{old.mark, maps.Collect(maps.All(old.closed))} // a copy that is never nil
	edit(&next)
	maps.DeleteFunc(next.closed, func(_ string, subnets []netip.Prefix) bool { return len(subnets) == 0 })
	if old.mark == next.mark && maps.EqualFunc(old.closed, next.closed, slices.Equal) {
		return
	}

	r.now.Store(&next)
	r.store.SetLater(store.KeyRestrictions, storedRestrictions{
		Unrestricted: next.mark == Unrestricted,
		Restricted:   next.mark == Restricted,
		Outbound:     next.mark >= ClosedOutbound,
		Inbound:      next.mark >= Closed,
		Closed:       next.closed,
	})
}
