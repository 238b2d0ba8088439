package mesh

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// A site is a simulated network with address translation. It counts the dials and lookups of its routers.
type site struct {
	*meshtest.Network
	t              *testing.T
	dials, lookups atomic.Int64

	mu       sync.Mutex
	backends map[netip.Addr][]netip.Addr // the hosts to which an address leads, in turn
	turns    map[flow]int                // each client has its own turn, so that the order of concurrent dials does not matter
	dnsDelay time.Duration
	dnsErr   error
}

type flow struct {
	from Network
	to   netip.Addr
}

func newSite(t *testing.T) *site {
	return &site{Network: meshtest.NewNetwork(time.Millisecond), t: t, backends: map[netip.Addr][]netip.Addr{}, turns: map[flow]int{}}
}

// forward makes an address lead to the given hosts in turn.
func (s *site) forward(addr netip.Addr, hosts ...netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.backends[addr] = hosts
}

func (s *site) setDNS(delay time.Duration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dnsDelay, s.dnsErr = delay, err
}

func (s *site) config(i int, targets ...string) Config {
	c := inMemory(s.Network, i)
	c.Network, c.Targets = siteHost{c.Network, s}, targets
	return c
}

// replicas starts the hosts from first to last with the given targets.
func (s *site) replicas(first, last int, targets ...string) (rs []*running) {
	for i := first; i <= last; i++ {
		rs = append(rs, start(s.t, s.config(i, targets...)))
	}
	return rs
}

// work returns the number of dials and lookups during the next period, and fails if a router closes a
// connection or changes its entry meanwhile.
func (s *site) work(period time.Duration, rs ...*running) (dials, lookups int) {
	s.t.Helper()
	digest := rs[0].topo.Digest()
	s.dials.Store(0)
	s.lookups.Store(0)
	time.Sleep(period)
	require.Equal(s.t, digest, rs[0].topo.Digest(), "the topology has changed")
	return int(s.dials.Load()), int(s.lookups.Load())
}

type siteHost struct {
	Network
	*site
}

func (h siteHost) Resolve(ctx context.Context, name string) ([]netip.Addr, error) {
	h.lookups.Add(1)
	h.mu.Lock()
	delay, err := h.dnsDelay, h.dnsErr
	h.mu.Unlock()
	time.Sleep(delay)
	if err != nil {
		return nil, err
	}
	return h.Network.Resolve(ctx, name)
}

func (h siteHost) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	h.dials.Add(1)
	backend := to.Addr()
	h.mu.Lock()
	if hosts := h.backends[backend]; len(hosts) > 0 {
		client := flow{h.Network, backend}
		backend = hosts[h.turns[client]%len(hosts)]
		h.turns[client]++
	}
	h.mu.Unlock()
	conn, err := h.Network.Dial(ctx, from, netip.AddrPortFrom(backend, to.Port()))
	if err != nil {
		return nil, err
	}
	return translatedConn{conn, to}, nil
}

// A translatedConn reports the address that was dialled, as a socket does behind DNAT.
type translatedConn struct {
	net.Conn
	remote netip.AddrPort
}

func (c translatedConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

// longTime returns a time by which every backoff has reached its limit.
func longTime() time.Duration {
	if soaking() {
		return 72 * time.Hour
	}
	return 70 * time.Minute
}

func hosts(first, last int) (addrs []netip.Addr) {
	for i := first; i <= last; i++ {
		addrs = append(addrs, host(i))
	}
	return addrs
}

// Two meshes become one when their name lists the hosts of both, even much later and after many dead entries.
func TestNameJoinsMeshes(t *testing.T) {
	for _, discovery := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			s.SetName("left", hosts(1, 2)...)
			s.SetName("right", hosts(3, 4)...)
			var rs []*running
			for i, target := range []string{"left", "left", "right", "right"} {
				c := s.config(i+1, target)
				c.NoDiscovery = !discovery
				rs = append(rs, start(t, c))
			}
			time.Sleep(longTime())
			require.True(t, knows(2, rs...)())

			for _, dead := range hosts(101, 400) {
				s.Cut(host(1), dead)
				s.Cut(host(2), dead)
			}
			s.SetName("left", append(hosts(101, 400), hosts(1, 4)...)...)
			time.Sleep(time.Minute)
			require.True(t, knows(4, rs...)())
		})
	}
}

// After a partition, each side still has a connection through the name.
func TestNameHealsPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(1, 4)...)
		rs := s.replicas(1, 4, "all")
		time.Sleep(time.Minute)
		between := func(change func(a, b netip.Addr)) {
			for _, a := range hosts(1, 2) {
				for _, b := range hosts(3, 4) {
					change(a, b)
				}
			}
		}
		between(s.Cut)
		time.Sleep(longTime())
		require.True(t, knows(2, rs...)())
		between(s.Heal)
		time.Sleep(time.Minute)
		require.True(t, knows(4, rs...)())
	})
}

// A host with several addresses keeps its first connection, also if it speaks only Weave Net's protocol.
func TestNameOfOneHost(t *testing.T) {
	for _, older := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			s.forward(host(102), host(2))
			s.forward(host6(2), host(2))
			s.SetName("two", host(2), host(102), host6(2))
			c := s.config(2)
			c.NoDeltas = older
			two := start(t, c)
			synctest.Wait()
			one := start(t, s.config(1, "two"))
			time.Sleep(10 * time.Second)
			require.Equal(t, 2, one.ExpectedPeers())
			dials, _ := s.work(15*time.Minute, one)
			require.Zero(t, dials)
			require.Zero(t, one.Status().Terminations)
			require.Zero(t, two.Status().Terminations)
			require.Equal(t, []TargetStatus{{Address: "two:6783", Direct: true, State: "connected"}}, one.Status().Targets)
		})
	}
}

// A dead first address delays the connection only for a moment.
func TestNameWithDeadFamily(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.Cut(host(1), host6(2))
		s.SetName("two", host6(2), host(2))
		two := start(t, s.config(2))
		synctest.Wait()
		one := start(t, s.config(1, "two"))
		time.Sleep(500 * time.Millisecond)
		require.True(t, knows(2, one, two)())
		require.Equal(t, 2, one.ExpectedPeers())
	})
}

// The balancer first pairs the replicas off, or sends each replica to itself.
func TestNameOfLoadBalancer(t *testing.T) {
	for _, first := range [][]int{{2, 1, 4, 3}, {1, 2, 3, 4}} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t)
			s.SetName("balancer", host(100))
			rs := s.replicas(1, 4)
			synctest.Wait()
			for i, r := range rs {
				s.forward(host(100), host(first[i]))
				require.NoError(t, r.Connect(false, "balancer"))
				time.Sleep(20 * time.Millisecond)
			}
			s.forward(host(100), hosts(1, 4)...)
			time.Sleep(time.Minute)
			require.True(t, knows(4, rs...)())
			dials, _ := s.work(15*time.Minute, rs...)
			require.Zero(t, dials)
		})
	}
}

// The work of a settled mesh depends neither on its size, nor on the number of names or dead entries.
func TestNamesCauseConstantWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const period = 10 * time.Minute
		size := labtest.Size(t, 10, 24)
		s := newSite(t)
		s.SetName("all", append(hosts(1, size), hosts(101, 200)...)...)
		var names []string
		for i := 1; i <= size; i++ {
			names = append(names, "host-"+host(i).String())
			s.SetName(names[i-1], host(i))
		}
		var rs []*running
		for i := 1; i <= size; i++ {
			c := s.config(i, "all")
			c.FullMesh = 6
			rs = append(rs, start(t, c))
		}
		time.Sleep(2 * time.Minute)
		require.True(t, knows(size, rs...)())
		dials, lookups := s.work(period, rs...)
		require.InDelta(t, 40, lookups/size, 4)
		require.LessOrEqual(t, dials, 2*(lookups+size))

		for _, r := range rs {
			require.NoError(t, r.Connect(true, names...))
		}
		time.Sleep(period)
		dials, lookups = s.work(period, rs...)
		require.Zero(t, dials)
		require.Less(t, lookups/size, 6*40)
	})
}

func TestExpectedPeersOfNames(t *testing.T) {
	for _, tt := range []struct {
		what    string
		listed  []netip.Addr
		targets []string
		want    int
	}{
		{"all replicas", hosts(1, 3), []string{"name"}, 3},
		{"replicas that have not started", hosts(1, 7), []string{"name"}, 7},
		{"the other replicas", hosts(2, 3), []string{"name"}, 3},
		{"only this peer", hosts(1, 1), []string{"name"}, 1},
		{"both families", append(hosts(1, 3), host6(1), host6(2), host6(3)), []string{"name"}, 3},
		{"both families of absent hosts", []netip.Addr{host(8), host(9), host6(8), host6(9)}, []string{"name"}, 3},
		{"one family for each host", []netip.Addr{host(2), host6(3)}, []string{"name"}, 3},
		{"overlapping targets", hosts(1, 5), []string{"name", "name:6783", host(2).String(), host(5).String()}, 5},
		{"both families as addresses", nil, []string{host(2).String(), host6(2).String()}, 2},
		{"a name that does not exist", nil, []string{"name"}, 2},
	} {
		t.Run(tt.what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				for i := 1; i <= 3; i++ {
					s.forward(host6(i), host(i))
				}
				s.SetName("name", tt.listed...)
				s.replicas(2, 3)
				synctest.Wait()
				one := start(t, s.config(1, tt.targets...))
				time.Sleep(3 * time.Second)
				require.Equal(t, tt.want, one.ExpectedPeers())
			})
		})
	}
}

// A replica that is dialled before its own lookup has ended must not take that neighbour for the whole cluster.
func TestExpectedPeersDuringFirstLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(1, 5)...)
		s.setDNS(5*time.Second, nil)
		one := start(t, s.config(1, "all"))
		synctest.Wait()
		start(t, s.config(2, host(1).String()))
		require.NoError(t, one.WaitPeers(t.Context(), 1))
		require.Greater(t, one.ExpectedPeers(), 1000)
		time.Sleep(6 * time.Second)
		require.Equal(t, 5, one.ExpectedPeers())
	})
}

// A replica restarts at another address, and a peer outside the mesh takes over its former address.
func TestNameWithReusedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.forward(host(102), host(2))
		s.SetName("all", host(102))
		two := start(t, s.config(2))
		one := start(t, s.config(1, "all"))
		time.Sleep(time.Minute)

		two.stop()
		moved := s.config(3, host(1).String())
		moved.Name = name(2)
		two = start(t, moved)
		s.forward(host(102), host(4))
		four := start(t, s.config(4))
		time.Sleep(time.Minute)
		require.True(t, knows(3, one, two, four)())
	})
}

func TestNameSurvivesDNSOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("two", host(2))
		two := start(t, s.config(2))
		one := start(t, s.config(1, "two"))
		time.Sleep(time.Minute)
		c := s.config(1, "two")
		c.NoDiscovery = true // so that only the name leads back
		one.stop()
		one = start(t, c)
		time.Sleep(time.Minute)

		s.setDNS(0, &net.DNSError{Err: "server misbehaving", IsTemporary: true})
		two.stop()
		time.Sleep(time.Hour)
		two = start(t, s.config(2))
		time.Sleep(dial.RetryDirectMax * 3 / 2)
		require.True(t, knows(2, one, two)())
	})
}

// A listed replica with another password is reported, although the name has a connection.
func TestNameReportsRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", host(3), host(2), host(4))
		for i, password := range map[int]string{2: "right", 3: "wrong"} {
			c := s.config(i)
			c.Password = []byte(password)
			start(t, c)
		}
		synctest.Wait()
		c := s.config(1, "all")
		c.Password = []byte("right")
		one := start(t, c)
		require.NoError(t, one.WaitPeers(t.Context(), 1))
		time.Sleep(time.Second)
		require.Equal(t, map[peer.Name]netip.Addr{name(2): host(2)}, connected(one))
		targets := one.Status().Targets
		require.Len(t, targets, 2)
		require.Equal(t, "10.0.0.3:6783", targets[0].Address)
		require.ErrorIs(t, targets[0].Err, ErrPassword)
		require.Equal(t, "connected", targets[1].State)
	})
}

func TestForgetName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.SetName("all", hosts(2, 4)...)
		others := s.replicas(2, 3)
		one := start(t, s.config(1, "all"))
		time.Sleep(time.Minute)
		one.Forget("all")
		for _, r := range others {
			r.stop()
		}
		time.Sleep(time.Minute)
		dials, lookups := s.work(15*time.Minute, one)
		require.Zero(t, dials+lookups)
		require.Empty(t, one.Status().Targets)
	})
}
