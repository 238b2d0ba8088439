package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// watchedMesh is a simulation in which the events of every peer are recorded.
type watchedMesh struct {
	*simulation
	lock   sync.Mutex
	events map[int][]string
}

func withWatchedMesh(t *testing.T, peers int, configure func(int, *Config), f func(*watchedMesh)) {
	synctest.Test(t, func(t *testing.T) {
		m := &watchedMesh{simulation: newSimulation(t), events: map[int][]string{}}
		m.configure = configure
		for i := 1; i <= peers; i++ {
			m.start(i)
			r := m.rs[i-1]
			go func() {
				for e := range r.WatchPeers(t.Context()) {
					m.lock.Lock()
					m.events[i] = append(m.events[i], describe(e.Kind, e.Peer.Name, e.Reason+e.Peer.Meta))
					m.lock.Unlock()
				}
			}()
		}
		time.Sleep(40 * time.Second)
		for i := 1; i <= peers; i++ {
			require.Len(t, m.rs[i-1].Peers(), peers)
			m.take(i)
		}
		f(m)
		m.stop()
	})
}

func describe(kind PeerEventKind, name peer.Name, text string) string {
	return fmt.Sprint(kind, " ", name, " ", text)
}

func (m *watchedMesh) take(i int) (events []string) {
	synctest.Wait()
	m.lock.Lock()
	defer m.lock.Unlock()
	events, m.events[i] = m.events[i], nil
	return events
}

// expect checks the events that peers first to last have seen since the previous check.
func (m *watchedMesh) expect(first, last int, want ...string) {
	m.t.Helper()
	for i := first; i <= last; i++ {
		require.Equal(m.t, want, m.take(i), "events of peer %d", i)
	}
}

// split cuts the peers up to n off from the other peers.
func (m *watchedMesh) split(n int) {
	for i := 1; i <= n; i++ {
		for j := n + 1; j <= len(m.rs); j++ {
			m.net.Cut(host(i), host(j))
		}
	}
}

func TestSilentPeer(t *testing.T) {
	labtest.Heavy(t)
	for _, c := range []struct {
		limit   int
		timeout time.Duration
	}{{0, 0}, {5, 0}, {0, time.Second}, {0, 20 * time.Second}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			withWatchedMesh(t, 16, func(_ int, cfg *Config) { cfg.ConnLimit, cfg.FailureTimeout = c.limit, c.timeout }, func(m *watchedMesh) {
				timeout, conns := m.rs[0].cfg.FailureTimeout, m.rs[15].Status().Connections
				m.split(15)
				time.Sleep(timeout * 49 / 100)
				m.healAll()
				time.Sleep(2 * timeout)
				m.expect(1, 16)

				m.split(15)
				time.Sleep(timeout)
				m.expect(1, 15, describe(PeerFailed, name(16), reasonSilent))
				require.Len(t, m.rs[0].Peers(), 15)
				require.Len(t, m.rs[0].Members(), 16, "gossip channels keep the peer's state")
				time.Sleep(timeout / 4)
				require.Len(t, m.rs[15].Peers(), 1)

				m.healAll()
				time.Sleep(timeout)
				m.expect(1, 15, describe(PeerJoined, name(16), reasonRecovered))
				require.Len(t, m.rs[15].Peers(), 16)
				require.Equal(t, conns[0].Since, m.rs[15].Status().Connections[0].Since, "the connection has survived")

				m.split(15)
				time.Sleep(2*timeout + 70*time.Second)
				m.expect(1, 15, describe(PeerFailed, name(16), reasonSilent))
				require.Len(t, m.rs[0].Members(), 15, "idle connections have timed out too")
			})
		})
	}
}

func TestBrokenLinksAreNoFailure(t *testing.T) {
	withWatchedMesh(t, 12, nil, func(m *watchedMesh) {
		for i := 2; i < 12; i++ {
			m.net.Cut(host(i), host(12))
		}
		time.Sleep(2 * time.Minute)
		m.expect(1, 12)
	})
}

func TestPartitionIsReported(t *testing.T) {
	withWatchedMesh(t, 20, nil, func(m *watchedMesh) {
		m.split(10)
		time.Sleep(5 * time.Second)
		for i, r := range m.rs {
			require.Len(t, r.Peers(), 10)
			require.Len(t, m.take(i+1), 10)
		}
		m.healAll()
		time.Sleep(5 * time.Second)
		for i, r := range m.rs {
			require.Len(t, r.Peers(), 20)
			require.Len(t, m.take(i+1), 10)
		}
	})
}

func TestPeerBehindSilentRelay(t *testing.T) {
	withWatchedMesh(t, 4, func(_ int, c *Config) { c.NoDiscovery = true }, func(m *watchedMesh) { // 3 - 1 - 2 - 4
		m.net.Cut(host(1), host(2))
		time.Sleep(5 * time.Second)
		m.expect(3, 3, describe(PeerFailed, name(2), reasonSilent), describe(PeerFailed, name(4), reasonUnreachable))
	})
}

// A peer whose loop is stuck must not blame its neighbours for the silence.
func TestLatePeerAccusesNobody(t *testing.T) {
	withWatchedMesh(t, 6, nil, func(m *watchedMesh) {
		m.split(5)
		time.Sleep(2200 * time.Millisecond) // its pings are now outstanding
		<-m.rs[5].loop.Do(func() { time.Sleep(3 * time.Second) })
		time.Sleep(3 * time.Second) // the responses are still waiting to be read
		m.healAll()
		time.Sleep(time.Minute)
		m.expect(6, 6)
	})
}

// After a freeze, the watchers hear the peer again and withdraw their accusations at once. The peer must
// refute them nevertheless, because nothing else revokes the verdict of peers that are not its neighbours.
func TestThawedPeerRecoversEverywhere(t *testing.T) {
	withWatchedMesh(t, 7, func(_ int, c *Config) { c.NoDiscovery = true }, func(m *watchedMesh) {
		for frozen := 4; frozen <= 7; frozen++ { // the leaves of the tree, which have different watchers
			parent := host(frozen / 2)
			m.net.Cut(parent, host(frozen))
			<-m.rs[frozen-1].loop.Do(func() { time.Sleep(8 * time.Second) })
			m.expect(1, 1, describe(PeerFailed, name(frozen), reasonSilent))
			m.net.Heal(parent, host(frozen))
			time.Sleep(2 * time.Minute)
			m.expect(1, 1, describe(PeerJoined, name(frozen), reasonRecovered))
		}
	})
}

func TestMetaLeaveAndRestart(t *testing.T) {
	withWatchedMesh(t, 12, func(_ int, c *Config) { c.ConnLimit = 4 }, func(m *watchedMesh) {
		last := m.rs[11]
		require.ErrorContains(t, last.SetMeta(strings.Repeat("x", topology.MaxMeta+1)), "limit 512")
		require.NoError(t, last.SetMeta("db"))
		time.Sleep(time.Second)
		m.expect(1, 12, describe(PeerUpdated, name(12), "db"))
		require.Equal(t, []netip.AddrPort{last.Addr()}, m.rs[0].Peers()[11].Addrs)

		require.NoError(t, last.Leave(context.Background()))
		require.ErrorIs(t, last.Leave(context.Background()), ErrClosed)
		require.ErrorIs(t, last.SetMeta(""), ErrClosed)
		time.Sleep(10 * time.Second)
		m.expect(1, 11, describe(PeerLeft, name(12), reasonLeft+"db"))

		m.rs[10].stop()
		time.Sleep(5 * time.Second)
		m.expect(1, 10, describe(PeerFailed, name(11), reasonDisconnected))

		m.rs[9].stop()
		m.start(10)
		time.Sleep(10 * time.Second)
		for i := 1; i <= 9; i++ {
			events := m.take(i)
			require.Len(t, events, 2)
			require.Contains(t, events[0], describe(PeerFailed, name(10), ""))
			require.Equal(t, describe(PeerJoined, name(10), ""), events[1])
		}
	})
}

func TestMembershipWithWeaveNetPeers(t *testing.T) {
	withWatchedMesh(t, 12, func(i int, c *Config) { c.NoDeltas = i%2 == 0 }, func(m *watchedMesh) {
		require.Equal(t, []netip.AddrPort{m.rs[11].Addr()}, m.rs[0].Peers()[11].Addrs)
		require.NoError(t, m.rs[0].SetMeta("new"))
		m.split(11)
		time.Sleep(25 * time.Second)
		for i := 1; i <= 11; i += 2 {
			m.expect(i, i, describe(PeerUpdated, name(1), "new"))
		}
		time.Sleep(time.Minute)
		m.expect(1, 1, describe(PeerFailed, name(12), reasonDisconnected))
	})
}

func TestIdleTrafficPerPeer(t *testing.T) {
	labtest.Heavy(t)
	if underRace {
		t.Skip("it only counts bytes, and takes a minute with the race detector")
	}
	withWatchedMesh(t, 40, func(_ int, c *Config) { c.FullMesh = -1 }, func(m *watchedMesh) {
		sent := func() (total uint64) {
			for _, r := range m.rs {
				for _, c := range r.Status().Connections {
					total += c.Sent
				}
			}
			return total
		}
		time.Sleep(time.Minute)
		before := sent()
		time.Sleep(10 * time.Minute)
		// Pinging every connection twice a minute would add 36 bytes per second.
		require.Less(t, float64(sent()-before)/40/600, 16.0)
		for _, r := range m.rs {
			require.Len(t, r.Status().Connections, 39)
			require.Less(t, r.Status().Connections[38].Since, time.Now().Add(-10*time.Minute))
		}
		m.expect(1, 40)
	})
}

func TestSlowSubscriberCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := start(t, Config{Name: name(1)})
		events := 0
		for e := range r.WatchPeers(t.Context()) {
			if events++; e.Kind == PeerJoined {
				for i := range 2 * maxQueuedEvents {
					require.NoError(t, r.SetMeta(fmt.Sprint(i+1)))
				}
			}
			if e.Peer.Meta == fmt.Sprint(2*maxQueuedEvents) {
				break
			}
		}
		require.Equal(t, maxQueuedEvents+2, events)
		r.stop()
	})
}
