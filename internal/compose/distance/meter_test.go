package distance

import (
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	self peer.Name = 1
	ms             = time.Millisecond
)

// sparseMesh knows the round trip of a path only while that path has a session.
type sparseMesh struct {
	mu     sync.Mutex
	rtt    map[peer.Name]time.Duration // a missing host never answers
	opened map[peer.Name]time.Time
	relay  time.Duration // if set, the round trip through a relay of all paths that lack another round trip
	probes int
	reads  int
}

func (s *sparseMesh) Path(name peer.Name) (st vswitch.PathStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.reads++
	st.Best.Works = true
	if age := time.Since(s.opened[name]); age >= time.Second && age < 2*time.Minute {
		st.Best.RTT = s.rtt[name]
	}
	if st.Best.RTT == 0 && s.relay > 0 {
		st.Best.RTT = s.relay
		st.Reason = "no_direct_path"
		st.RelayCanRead = true
	}
	return st
}

func (s *sparseMesh) KeepBusy(name peer.Name) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.probes++
	s.opened[name] = time.Now()
	return false
}

func (s *sparseMesh) set(name peer.Name, rtt time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rtt[name] = rtt
}

func (s *sparseMesh) setRelay(rtt time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.relay = rtt
}

// during returns the numbers of probes and of reads while d passes.
func (s *sparseMesh) during(d time.Duration) (probes, reads int) {
	time.Sleep(d)
	synctest.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()
	probes, reads = s.probes, s.reads
	s.probes, s.reads = 0, 0
	return probes, reads
}

func withMeter(t *testing.T, leaf bool, test func(*testing.T, *Meter, *sparseMesh)) {
	synctest.Test(t, func(t *testing.T) {
		mesh := &sparseMesh{rtt: map[peer.Name]time.Duration{}, opened: map[peer.Name]time.Time{}}
		m := New(self, mesh, leaf)
		go func() { _ = m.Run(t.Context()) }()
		test(t, m, mesh)
	})
}

func addrOf(name peer.Name) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 32, byte(name >> 8), byte(name)})
}

// use acts like a node whose clients can use a service with a backend on each of the given hosts. It
// returns a function that returns the hosts that the node has chosen.
func use(m *Meter, names ...peer.Name) (chosen func() []peer.Name) {
	hosts := map[netip.Addr]peer.Name{}
	var backends []netip.Addr
	for _, name := range names {
		hosts[addrOf(name)] = name
		backends = append(backends, addrOf(name))
	}
	m.ChangeBackends(hosts)

	var mu sync.Mutex
	var nearest []peer.Name
	choose := func() {
		mu.Lock()
		defer mu.Unlock()
		sorted, n := m.Sort(backends)
		nearest = nil
		for _, addr := range sorted[:n] {
			nearest = append(nearest, hosts[addr])
		}
	}
	m.OnChange(choose)
	choose()

	return func() []peer.Name {
		mu.Lock()
		defer mu.Unlock()
		return nearest
	}
}

func TestMeasuresOnceAndRemembers(t *testing.T) {
	withMeter(t, false, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		mesh.set(2, 160*ms)
		mesh.set(3, ms)
		mesh.set(4, 2*ms)
		chosen := use(m, 2, 3, 4)
		require.Len(t, chosen(), 3, "nothing is measured yet")

		probes, _ := mesh.during(2 * time.Second)
		require.Equal(t, 3, probes)
		require.ElementsMatch(t, []peer.Name{3, 4}, chosen())

		mesh.during(3 * time.Minute)
		mesh.set(2, ms)
		probes, _ = mesh.during(refreshAfter - 5*time.Minute)
		require.Zero(t, probes)
		require.ElementsMatch(t, []peer.Name{3, 4}, chosen())

		mesh.during(10 * time.Minute)
		require.Len(t, chosen(), 3, "the refresh has noticed the change")
	})
}

func TestUnmeasuredHosts(t *testing.T) {
	withMeter(t, false, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		mesh.set(2, 160*ms)
		chosen := use(m, 2, 3)
		probes, _ := mesh.during(time.Hour)
		require.Equal(t, []peer.Name{3}, chosen())
		require.Less(t, probes, 12, "the retries back off")

		require.Equal(t, []peer.Name{self}, use(m, self, 3)())
	})
}

func TestNoProbesWithoutNeed(t *testing.T) {
	withMeter(t, false, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		m.ChangeBackends(map[netip.Addr]peer.Name{addrOf(2): 2, addrOf(3): 2, addrOf(4): 4})
		_, nearest := m.Sort([]netip.Addr{addrOf(2), addrOf(3)})
		require.Equal(t, 2, nearest)
		probes, reads := mesh.during(time.Hour)
		require.Zero(t, probes+reads, "both backends are on one host")

		mesh.set(4, ms)
		m.Distance(4)
		probes, _ = mesh.during(forgetAfter + time.Minute)
		require.Equal(t, 1, probes, "one lookup causes no refreshes")
		_, reads = mesh.during(time.Minute)
		require.Zero(t, reads)
	})
}

func TestTravel(t *testing.T) {
	withMeter(t, true, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		mesh.set(2, ms)
		mesh.set(3, 100*ms)
		chosen := use(m, 2, 3)
		mesh.during(time.Hour)

		mesh.set(2, 90*ms)
		mesh.set(3, ms)
		mesh.KeepBusy(2) // a client connects
		mesh.during(70 * time.Second)
		require.Equal(t, []peer.Name{3}, chosen())
	})
}

func TestRelayOfIdlePath(t *testing.T) {
	withMeter(t, true, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		mesh.set(2, ms)
		use(m, self, 2)
		mesh.during(time.Minute)

		mesh.setRelay(60 * ms)
		total := 0
		for range 30 {
			probes, _ := mesh.during(time.Minute)
			total += probes
			require.Equal(t, ms, m.Distance(2))
		}
		require.Equal(t, 1, total)

		mesh.setRelay(0)
		mesh.during(time.Hour)

		mesh.set(2, 0)
		mesh.setRelay(60 * ms)
		mesh.during(70 * time.Second)
		require.Equal(t, 60*ms, m.Distance(2), "the direct path is really gone")
	})
}

func TestRiseIsMeasuredAgain(t *testing.T) {
	withMeter(t, true, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		mesh.set(2, ms)
		use(m, self, 2)
		rise := func() {
			mesh.during(time.Hour)
			mesh.set(2, 60*ms)
			mesh.KeepBusy(2) // a client connects
			mesh.during(10 * time.Minute)
			require.Equal(t, 60*ms, m.Distance(2))
		}

		rise()
		mesh.set(2, ms)
		mesh.during(10 * time.Minute)
		require.Equal(t, ms, m.Distance(2))
		probes, _ := mesh.during(5 * time.Hour)
		require.Zero(t, probes, "the fault is over")

		rise()
		probes, _ = mesh.during(24 * time.Hour)
		require.Less(t, probes, 10, "the probes back off if the host stays far")
	})
}

func TestBackendMoves(t *testing.T) {
	withMeter(t, false, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		mesh.set(2, 100*ms)
		chosen := use(m, self, 2)
		mesh.during(time.Minute)

		m.ChangeBackends(map[netip.Addr]peer.Name{addrOf(self): self, addrOf(2): self})
		mesh.during(2 * tickInterval)
		require.Len(t, chosen(), 2)
	})
}

func TestCostOnLeaf(t *testing.T) {
	withMeter(t, true, func(t *testing.T, m *Meter, mesh *sparseMesh) {
		var names []peer.Name
		for name := self + 1; name <= 300; name++ {
			mesh.set(name, 50*ms)
			names = append(names, name)
		}
		use(m, names...)

		probes, _ := mesh.during(tickInterval / 2)
		require.Equal(t, maxProbing, probes)

		mesh.during(time.Hour)
		probes, reads := mesh.during(3 * time.Hour)
		require.InDelta(t, 12, probes, 1, "2 MB a day")
		require.LessOrEqual(t, reads, 3*3600*(visitsPerTick+1))
	})
}
