package hosts

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/publicaddr"
	"github.com/overweave/overweave/fastdp/node/internal/store"
)

const (
	// retention is how long a public address still counts as a host's. A host whose daemon is stopped or unreachable
	// announces nothing, but needs the protection as before. A cloud eventually gives the address to a stranger.
	retention = 7 * 24 * time.Hour
	// seenStep is how far the time of the last sighting may lag, so that an unchanged cluster causes one write a day.
	seenStep = 24 * time.Hour
	// maxAbsent limits the addresses that no member has any more, such as the addresses of laptops that roam.
	maxAbsent = 4096
	// startGrace gives the members time to be seen again after this node was down for longer than the retention.
	startGrace = time.Hour
)

// memory holds the public addresses that hosts have had, also across restarts.
type memory struct {
	store    *store.Store
	loaded   time.Time
	lastSeen map[netip.Addr]time.Time
}

func loadMemory(s *store.Store) memory {
	m := memory{store: s, loaded: time.Now()}
	if !s.Get(store.KeyHosts, &m.lastSeen) || m.lastSeen == nil {
		m.lastSeen = map[netip.Addr]time.Time{}
	}
	return m
}

// note records the addresses that the members have now, forgets old addresses, and reports whether anything has changed.
func (m *memory) note(current iter.Seq[netip.Addr]) (changed bool) {
	now, absent := time.Now(), maps.Clone(m.lastSeen)
	for addr := range current {
		delete(absent, addr)
		if publicaddr.Contains(addr) && now.Sub(m.lastSeen[addr]).Abs() >= seenStep {
			m.lastSeen[addr] = now
			changed = true
		}
	}
	newestFirst := slices.SortedFunc(maps.Keys(absent), func(a, b netip.Addr) int { return absent[b].Compare(absent[a]) })
	for i, addr := range newestFirst {
		if i >= maxAbsent || now.Sub(absent[addr]) > retention+seenStep && now.Sub(m.loaded) > startGrace {
			delete(m.lastSeen, addr)
			changed = true
		}
	}
	if changed {
		m.store.SetLater(store.KeyHosts, m.lastSeen)
	}
	return changed
}
