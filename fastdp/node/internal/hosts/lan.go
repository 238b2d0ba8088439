package hosts

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// linger is how long a prefix still counts after it has vanished. A network manager that restarts
// or renews a lease may remove a prefix for a moment, which must not open the LAN. A dump may also
// skip a route while other routes change, so it takes a second reading to remove a prefix.
const linger = 5 * time.Second

// lan follows the prefixes on the links of this host.
type lan struct {
	read func() ([]netip.Prefix, error)

	mu sync.Mutex
	// missingSince has an entry for each prefix, which is zero if the latest reading had the
	// prefix. The map is nil until a reading succeeds.
	missingSince map[netip.Prefix]time.Time
}

// prefixes returns the prefixes in any order. As long as they are unknown, it returns all addresses.
func (l *lan) prefixes() []netip.Prefix {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.missingSince == nil {
		return everywhere
	}
	return slices.Collect(maps.Keys(l.missingSince))
}

// update reads the prefixes, and reports whether they have changed and whether any prefix lingers.
// After an error, the previous prefixes stay.
func (l *lan) update() (changed, lingering bool, err error) {
	current, err := l.read()
	if err != nil {
		return false, false, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	next := map[netip.Prefix]time.Time{}
	for prefix, since := range l.missingSince {
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < linger {
			next[prefix] = since
		}
	}
	for _, prefix := range current {
		next[prefix] = time.Time{}
	}

	for _, since := range next {
		lingering = lingering || !since.IsZero()
	}
	samePrefixes := maps.EqualFunc(l.missingSince, next, func(_, _ time.Time) bool { return true })
	changed = l.missingSince == nil || !samePrefixes
	l.missingSince = next
	return changed, lingering, nil
}

// followLAN follows the LAN's prefixes until ctx is canceled. Only the periodic reading finds a new
// route that has nothing but a nexthop ID, or the loss of a route whose nexthop object is deleted.
func (t *Tracker) followLAN(ctx context.Context, signal <-chan struct{}) {
	failing := false
	repeat(ctx, signal, func() time.Duration {
		changed, lingering, err := t.lan.update()
		if changed {
			t.cfg.Changed()
		}

		if err != nil && !failing {
			t.cfg.Log.Warn("cannot read the prefixes of the host's LAN, which @internet excludes", "err", err)
		}
		failing = err != nil

		if lingering {
			return linger
		}
		return waitAfter(err)
	})
}
