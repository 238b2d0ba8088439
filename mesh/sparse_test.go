package mesh

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// withSparseMesh starts peers that all have the first two peers as targets, unless configure says
// otherwise, and waits until the mesh has settled.
func withSparseMesh(t *testing.T, peers int, configure func(s *simulation, i int, c *Config), f func(*simulation)) {
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t)
		s.configure = func(i int, c *Config) {
			c.Targets = []string{host(1).String(), host(2).String()}
			if configure != nil {
				configure(s, i, c)
			}
		}
		for i := 1; i <= peers; i++ {
			s.start(i)
		}
		defer s.stop()
		s.agree(3 * time.Minute)
		time.Sleep(20 * time.Second)
		s.agree(time.Minute)
		f(s)
	})
}

// versions returns the number of changes that all peers have made to their entries.
func (s *simulation) versions() (sum uint64) {
	for _, r := range s.rs {
		sum += r.view.Load().graph.Own().Version
	}
	return sum
}

// requireCalm checks that the mesh is sparse and shallow, and that it stays as it is.
func (s *simulation) requireCalm(period time.Duration) {
	s.t.Helper()
	most, diameter := s.shape()
	require.LessOrEqual(s.t, most, 18)
	require.LessOrEqual(s.t, diameter, 5)
	before := s.versions()
	time.Sleep(period)
	require.Equal(s.t, before, s.versions(), "the graph has changed")
}

func (s *simulation) connected(i, j int) bool {
	return s.rs[i-1].view.Load().neighbours[name(j)] != nil
}

// TestSparseMeshReconnects: half of the peers fail at once, including the entry points, and then the
// rest is partitioned for longer than connections last.
func TestSparseMeshReconnects(t *testing.T) {
	labtest.Heavy(t)
	peers, list := 80, seeds(t, 1)
	if soaking() {
		peers, list = 1000, list[:min(2, len(list))]
	}
	for _, seed := range list {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withSparseMesh(t, peers, nil, func(s *simulation) {
				s.requireCalm(35 * time.Second)
				random := rand.New(rand.NewPCG(seed, 3))
				others := s.rs[2:]
				random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
				for _, r := range s.rs[:peers/2] {
					r.stop()
				}
				s.rs = s.rs[peers/2:]
				time.Sleep(30 * time.Second)
				s.agree(time.Minute)
				s.requireCalm(10 * time.Second)

				partition := func(change func(a, b netip.Addr)) {
					for _, a := range s.rs[:peers/4] {
						for _, b := range s.rs[peers/4:] {
							change(a.Addr().Addr(), b.Addr().Addr())
						}
					}
				}
				partition(s.net.Cut)
				time.Sleep(150 * time.Second)
				require.Len(s.t, s.rs[0].Members(), peers/4)
				partition(s.net.Heal)
				s.agree(time.Minute)
				time.Sleep(30 * time.Second)
				s.agree(time.Minute)
				s.requireCalm(10 * time.Second)
			})
		})
	}
}

// TestIsolatedPeerFindsOthers: a peer loses its targets and all of its neighbours at once.
func TestIsolatedPeerFindsOthers(t *testing.T) {
	labtest.Heavy(t)
	withSparseMesh(t, 40, nil, func(s *simulation) {
		neighbours := s.rs[39].view.Load().neighbours
		s.rs = slices.DeleteFunc(s.rs, func(r *running) bool {
			if n := r.Self().Name; neighbours[n] == nil && n != name(1) && n != name(2) {
				return false
			}
			r.stop()
			return true
		})
		s.agree(20 * time.Second)
	})
}

// TestFullMeshThreshold: the mesh turns sparse without losing a member, and turns full again only after
// it has stayed small for a while.
func TestFullMeshThreshold(t *testing.T) {
	labtest.Heavy(t)
	withSparseMesh(t, 24, func(_ *simulation, _ int, c *Config) { c.FullMesh = 24 }, func(s *simulation) {
		requireFull := func() {
			for _, r := range s.rs {
				require.Len(s.t, r.Status().Connections, 23)
				require.False(s.t, r.Status().Sparse)
			}
		}
		requireFull()
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		for _, r := range s.rs {
			go func() {
				for e := range r.WatchPeers(ctx) {
					if e.Kind == PeerFailed && e.Peer.Name != name(25) {
						s.t.Errorf("%s reports %s: %s", r.Self().Name, e.Peer.Name, e.Reason)
					}
				}
			}()
		}
		s.start(25)
		time.Sleep(20 * time.Second)
		s.requireCalm(time.Minute)
		for _, r := range s.rs {
			st := r.Status()
			require.True(s.t, st.Sparse)
			for _, target := range st.Targets {
				require.NotEqual(s.t, "waiting", target.State, "%+v", target)
				require.NotErrorIs(s.t, target.Err, reason.ErrSurplus)
			}
		}
		s.rs[24].stop()
		s.rs = s.rs[:24]
		time.Sleep(30 * time.Second)
		s.requireCalm(10 * time.Second)
		time.Sleep(time.Minute)
		requireFull()
	})
}

// filtered is a network on which some addresses cannot be dialled.
type filtered struct {
	Network
	blocked func(to netip.Addr) bool
}

func (f filtered) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	if f.blocked(to.Addr()) {
		return nil, syscall.EHOSTUNREACH
	}
	return f.Network.Dial(ctx, from, to)
}

func index(a netip.Addr) int {
	i := 1
	for host(i) != a {
		i++
	}
	return i
}

// TestBridgesStay: two sites are joined only by the entry points of each site.
func TestBridgesStay(t *testing.T) {
	labtest.Heavy(t)
	withSparseMesh(t, 50, func(_ *simulation, i int, c *Config) {
		c.Network = filtered{c.Network, func(to netip.Addr) bool { j := index(to); return i%2 != j%2 && (max(i, j) > 4 || (i+1)/2 != (j+1)/2) }}
		c.Targets = []string{host(2 - i%2).String(), host(4 - i%2).String()}
		if i == 1 || i == 3 {
			c.Targets = append(c.Targets, host(i+1).String())
		}
	}, func(s *simulation) {
		before := s.versions()
		time.Sleep(2 * time.Minute)
		require.Equal(s.t, before, s.versions())
		require.True(s.t, s.connected(1, 2))
		require.True(s.t, s.connected(3, 4))
	})
}

// TestSparseMeshBehindNAT: a third of the peers cannot be dialled, and the next candidates stand in.
func TestSparseMeshBehindNAT(t *testing.T) {
	labtest.Heavy(t)
	withSparseMesh(t, 60, func(_ *simulation, _ int, c *Config) {
		c.Network = filtered{c.Network, func(to netip.Addr) bool { return index(to)%3 == 0 }}
	}, func(s *simulation) {
		before := s.versions()
		time.Sleep(time.Minute)
		require.Equal(s.t, before, s.versions())
		for i, r := range s.rs {
			conns := len(r.Status().Connections)
			require.GreaterOrEqual(s.t, conns, 2, "peer %d", i+1)
			require.Less(s.t, conns, 30, "peer %d", i+1)
		}
	})
}

// TestFewPublicPeers: peers behind NAT find too few successors, and must not close and redial their
// entry points over and over.
func TestFewPublicPeers(t *testing.T) {
	labtest.Heavy(t)
	withSparseMesh(t, 40, func(_ *simulation, _ int, c *Config) {
		c.Network = filtered{c.Network, func(to netip.Addr) bool { return index(to) > 8 }}
	}, func(s *simulation) {
		before := s.versions()
		time.Sleep(time.Minute)
		require.Equal(s.t, before, s.versions())
	})
}

// TestWeaveNetPeersKeepFullMesh: peers without a sparse mesh are connected to all, even if they cannot dial.
func TestWeaveNetPeersKeepFullMesh(t *testing.T) {
	labtest.Heavy(t)
	withSparseMesh(t, 40, func(_ *simulation, i int, c *Config) {
		switch i {
		case 1:
			c.FullMesh = -1
		case 7:
			c.NoDeltas = true
		case 9:
			c.FullMesh, c.NoDiscovery = -1, true
		}
	}, func(s *simulation) {
		before := s.versions()
		time.Sleep(time.Minute)
		require.Equal(s.t, before, s.versions())
		for _, i := range []int{1, 7, 9} {
			require.Len(s.t, s.rs[i-1].Status().Connections, 39)
		}
		require.Less(s.t, len(s.rs[1].Status().Connections), 20)
	})
}

// sessionOverlay claims to support sessions.
type sessionOverlay struct{ overlay.Overlay }

func (sessionOverlay) PrepareSession(overlay.SessionParams) (overlay.SessionLink, error) {
	return nil, errors.ErrUnsupported
}

// TestSparseNeedsDirectPaths: a peer that cannot open direct paths asks for connections instead.
func TestSparseNeedsDirectPaths(t *testing.T) {
	sparse := func(c Config, overlays ...overlay.Overlay) bool {
		c.Name, c.Plaintext = name(1), true
		r, err := New(c)
		require.NoError(t, err)
		for _, o := range overlays {
			withOverlay(t, o)(r)
		}
		return r.routing.members.profile.Sparse
	}

	plain, listen := overlaytest.NewNetwork().Overlay(name(1), "test"), netip.AddrPortFrom(host(1), DefaultPort)
	sessions := sessionOverlay{plain}
	require.True(t, sparse(Config{Listen: listen}, sessions))
	require.False(t, sparse(Config{Listen: listen}, plain))
	require.False(t, sparse(Config{Listen: listen, NoDiscovery: true}, sessions))
	require.True(t, sparse(Config{Listen: listen, NoDiscovery: true}), "it has no frames")
	require.True(t, sparse(Config{NoDiscovery: true}, sessions), "nobody can dial it")
}

// TestAllHostsAreTargets: a list of all hosts yields the same graph, without a handshake for each pair.
func TestAllHostsAreTargets(t *testing.T) {
	labtest.Heavy(t)
	const peers = 70
	withSparseMesh(t, peers, func(_ *simulation, _ int, c *Config) {
		for j := 3; j <= peers; j++ {
			c.Targets = append(c.Targets, host(j).String())
		}
	}, func(s *simulation) {
		s.requireCalm(35 * time.Second)
		var ended uint64
		for _, r := range s.rs {
			ended += r.Status().Terminations
		}
		require.Less(s.t, ended/peers, uint64(20))
	})
}

// TestWritesDuringJoins: relays disagree about the broadcast trees while peers join, but no write has
// to wait for anti-entropy.
func TestWritesDuringJoins(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const peers = 60
		s := newSimulation(t)
		var maps []*gossip.Map
		for i := 1; i <= peers; i++ {
			c := inMemory(s.net, i, 1)
			c.GossipInterval = time.Hour
			r, err := New(c)
			require.NoError(t, err)
			m, err := gossip.NewMap(gossip.MapConfig{Bus: r, Channel: "test"})
			require.NoError(t, err)
			go r.Run(t.Context())
			go m.Run(t.Context())
			maps = append(maps, m)
		}
		time.Sleep(30 * time.Second)
		late := inMemory(s.net, peers+1, 1)
		defer start(t, late).stop()
		for i, m := range maps {
			require.NoError(t, m.Set(fmt.Sprint(i), []byte("x")))
			time.Sleep(50 * time.Millisecond)
		}
		time.Sleep(3 * time.Second)
		for _, m := range maps {
			for i := range peers {
				_, found := m.Get(fmt.Sprint(i))
				require.True(t, found, "key %d", i)
			}
		}
	})
}

// TestSmallLimitsSettle: peers with hardly more connections than their rings need must not displace each
// other forever.
func TestSmallLimitsSettle(t *testing.T) {
	labtest.Heavy(t)
	for _, limit := range []int{3, 4, 5} {
		for _, peers := range []int{6, 7, 10, 13} {
			for _, fullMesh := range []int{3, 32} {
				t.Run(fmt.Sprintf("limit=%d,peers=%d,full=%d", limit, peers, fullMesh), func(t *testing.T) {
					withSparseMesh(t, peers, func(_ *simulation, i int, c *Config) {
						c.ConnLimit, c.FullMesh, c.Targets = limit, fullMesh, nil
						for j := 1; j < i; j++ {
							c.Targets = append(c.Targets, host(j).String())
						}
					}, func(s *simulation) {
						time.Sleep(time.Minute)
						before := s.versions()
						time.Sleep(time.Minute)
						require.Equal(s.t, before, s.versions(), "the graph has changed")
					})
				})
			}
		}
	}
}
