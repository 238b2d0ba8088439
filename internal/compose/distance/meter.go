// Package distance measures how far away the hosts are that this host's clients use, for the
// setting PreferNear.
package distance

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/near"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// assumed is the distance of a host that has not been measured: outside this site, but in its
// region. Such a host takes no connections from a backend next door, but it is preferred to
// another continent, and the traffic then measures it.
const assumed = 20 * time.Millisecond

// Paths is the part of a vswitch.Forwarder that a Meter uses.
type Paths interface {
	Path(peer.Name) vswitch.PathStatus
	KeepBusy(peer.Name) bool
}

// A Meter remembers the distances of the hosts that it is asked about. It is safe for concurrent use.
type Meter struct {
	self  peer.Name
	paths Paths
	added chan struct{} // wakes Run

	mu       sync.Mutex
	hosts    map[peer.Name]*host
	queue    []*host // all hosts, in the order of their next visits
	probing  []*host // the hosts whose probes have not been answered yet
	budget   ratelimit.Limiter
	backends map[netip.Addr]peer.Name
	moved    bool // a backend has moved to another host since the last tick
	onChange func()
}

// host is what a Meter knows about another host.
type host struct {
	name     peer.Name
	estimate near.Estimate
	asked    time.Time     // the last call of Distance
	due      time.Time     // the earliest time of the next probe
	probed   time.Time     // the last probe
	retry    time.Duration // the pause after the last probe; zero if that probe was answered

	direct  bool      // the last sample was taken while there was a connection or a direct session
	checked time.Time // when a relayed sample last caused a probe
	rose    time.Time // when the distance last became much longer; zero if it has fallen since
}

// nextRefresh returns when to probe a host that has just been measured.
func (h *host) nextRefresh(now time.Time) time.Time {
	if h.rose.IsZero() || h.probed.Sub(h.rose) >= refreshAfter {
		return now.Add(refreshAfter)
	}

	// A fault may have caused the rise. A host that counts as far gets no traffic that would show the
	// end of that fault, so it is probed again whenever the time since the rise has doubled.
	pause := max(2*h.probed.Sub(h.rose), 2*sessionLife)
	return h.rose.Add(pause)
}

func (h *host) distance() time.Duration {
	if d := h.estimate.Distance(); d > 0 {
		return d
	}
	return assumed
}

// New returns a Meter. If leaf is true, it spends less traffic on measurements.
func New(self peer.Name, paths Paths, leaf bool) *Meter {
	return &Meter{
		self:     self,
		paths:    paths,
		added:    make(chan struct{}, 1),
		hosts:    map[peer.Name]*host{},
		budget:   probeBudget(leaf),
		backends: map[netip.Addr]peer.Name{},
	}
}

// OnChange sets the function that Run calls when the results of Sort may have changed. Run also
// calls it every few minutes, so a caller that repeats its questions keeps their hosts measured.
func (m *Meter) OnChange(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.onChange = f
}

// ChangeBackends implements network.Config.OnBackendChanges.
func (m *Meter) ChangeBackends(changes map[netip.Addr]peer.Name) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for addr, name := range changes {
		if name == 0 {
			delete(m.backends, addr)
			continue
		}

		// A workload that moves keeps its address, so its service does not change.
		if before, known := m.backends[addr]; known && before != name {
			m.moved = true
		}
		m.backends[addr] = name
	}
}

// Sort returns the backends of a service in a new slice, in the order of near.Sort, and the number
// of backends in the nearest group. It measures nothing if all backends are on one host.
func (m *Meter) Sort(backends []netip.Addr) (sorted []netip.Addr, nearest int) {
	hosts := make(map[netip.Addr]peer.Name, len(backends))
	m.mu.Lock()
	for _, addr := range backends {
		if name, known := m.backends[addr]; known {
			hosts[addr] = name
		}
	}
	m.mu.Unlock()

	choice := slices.ContainsFunc(backends, func(addr netip.Addr) bool { return hosts[addr] != hosts[backends[0]] })
	sorted = slices.Clone(backends)
	nearest = near.Sort(sorted, func(addr netip.Addr) time.Duration {
		if name, known := hosts[addr]; known && choice {
			return m.Distance(name)
		}
		return assumed
	})
	return sorted, nearest
}

// Distance returns the round trip to a host, and has Run measure that host from now on. It does
// not wait for a measurement.
func (m *Meter) Distance(name peer.Name) time.Duration {
	if name == m.self {
		return 0
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	h := m.hosts[name]
	if h == nil {
		h = &host{name: name}
		m.hosts[name] = h
		m.queue = slices.Insert(m.queue, 0, h)
		m.read(h, now)
		chans.Wake(m.added)
	}

	h.asked = now
	return h.distance()
}
