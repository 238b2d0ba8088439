package station

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxRunning is how many programs of the simulated machine run at the same time.
	maxRunning = 16
	// lifetime is how long a program runs at least. A process takes longer to start.
	lifetime = 50 * time.Millisecond
)

// TestManyKills starts and kills 300 programs of one machine, 1,000 in the long simulations, with up to 16 at a time, in a network with
// 254 addresses. Only the addresses of 16 are unavailable afterwards, and every host can allocate.
func TestManyKills(t *testing.T) {
	labtest.Heavy(t)
	programs := 300
	if os.Getenv("OVERWEAVE_SEEDS") != "" {
		programs = 1000
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s := &simulation{bus: gossiptest.New(gossiptest.Config{Seed: 1, Delay: time.Millisecond, Gone: time.Millisecond}), ctx: ctx}
		s.c.Network, s.c.Peers = netip.MustParsePrefix("10.9.0.0/24"), []string{"127.0.0.1"}
		var hosts []*ipam.Allocator
		for i := range 3 {
			_, a := s.add(t, peer.Name(i+1), ipam.Consensus(3))
			s.running.Go(func() error { return a.Run(ctx) })
			hosts = append(hosts, a)
		}
		s.running.Go(func() error { return s.bus.Run(ctx) })
		for _, a := range hosts {
			require.NoError(t, a.Prime(ctx))
		}

		time.Sleep(time.Minute) // until they know that a majority is reachable

		r := rand.New(rand.NewPCG(1, 2))
		ports := make(map[uint16]func())
		for range programs {
			if len(ports) == maxRunning || r.IntN(2) == 0 {
				for port, kill := range ports {
					kill()
					delete(ports, port)
					break
				}
			}
			port := uint16(firstPort)
			for ports[port] != nil {
				port++
			}
			_, ports[port] = s.join(t, s.c.derivedName(ctx, port))
			time.Sleep(lifetime)
		}
		for _, kill := range ports {
			kill()
		}

		lost := uint64(0)
		for _, p := range hosts[0].Status().Peers {
			if p.Peer > 3 {
				lost += p.IPs
			}
		}
		require.Positive(t, lost)
		require.LessOrEqual(t, lost, uint64(maxRunning))
		for i, a := range hosts {
			_, err := a.Allocate(ctx, "container", netip.Prefix{})
			require.NoError(t, err, i)
		}
		cancel()
		require.NoError(t, s.running.Wait())
		require.Empty(t, s.bus.Faults())
	})
}

// TestManyContainers: each program runs in a container of its own, has a new peer name, and returns its address. The address ring does not
// grow with each of them.
func TestManyContainers(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		s := &simulation{bus: gossiptest.New(gossiptest.Config{Seed: 1, Gone: time.Millisecond}), ctx: ctx}
		s.c.Network, s.c.Peers = netip.MustParsePrefix(DefaultNetwork), []string{"127.0.0.1"}
		_, host := s.add(t, 1, ipam.Consensus(1))
		s.running.Go(func() error { return host.Run(ctx) })
		s.running.Go(func() error { return s.bus.Run(ctx) })
		require.NoError(t, host.Prime(ctx))
		synctest.Wait()
		for i := range 2 * spare {
			a, kill := s.join(t, peer.StationName(peer.Name(i+1)))
			require.NoError(t, a.Release(ctx))
			time.Sleep(5 * time.Second) // until the host reports the address as free
			kill()
		}
		require.LessOrEqual(t, len(host.Status().Entries), 2*spare+2)
		cancel()
		require.NoError(t, s.running.Wait())
	})
}

// TestFounderGone: the peer with the free addresses is unreachable, or does not respond. The error says so.
func TestFounderGone(t *testing.T) {
	for want, crash := range map[string]bool{"is unreachable": true, "does not respond": false} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			s := &simulation{bus: gossiptest.New(gossiptest.Config{Seed: 1, Gone: time.Millisecond}), ctx: ctx}
			s.c.Network, s.c.Peers = netip.MustParsePrefix(DefaultNetwork), []string{"127.0.0.1"}
			node, founder := s.add(t, 1, ipam.Consensus(1))
			founding, end := context.WithCancel(ctx)
			s.running.Go(func() error { return founder.Run(founding) })
			s.running.Go(func() error { return s.bus.Run(ctx) })
			require.NoError(t, founder.Prime(ctx))
			synctest.Wait()
			s.join(t, peer.StationName(1))
			if end(); crash {
				node.Crash()
			}
			late, a := s.add(t, peer.StationName(2), ipam.Observer())
			s.running.Go(func() error { return a.Run(ctx) })
			late.Start()
			_, err := (&Node{cfg: s.c, peer: peer.StationName(2), ipam: a}).allocate(ctx)
			require.ErrorIs(t, err, ipam.ErrExhausted)
			require.ErrorContains(t, err, want)
			cancel()
			require.NoError(t, s.running.Wait())
		})
	}
}

// TestNameOfReplacedProgram: a program gets the name of its previous run, which was killed and had another address, although the news
// of that comes late. The name of a running program is taken.
func TestNameOfReplacedProgram(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		bus := gossiptest.New(gossiptest.Config{Delay: time.Millisecond, Gone: nameDelay / 2})
		var running errgroup.Group
		var nodes [2]*gossiptest.Node
		var tables [2]*dns.Table
		for i := range nodes {
			nodes[i] = bus.Node(gossip.Member{Name: peer.Name(i + 1), UID: peer.NewUID()})
			table, err := dns.New(dns.Config{Bus: nodes[i], Hold: -1}) // as in a station
			require.NoError(t, err)
			running.Go(func() error { return table.Run(ctx) })
			tables[i] = table
		}
		running.Go(func() error { return bus.Run(ctx) })
		c := Config{Hostname: "web", Domain: "weave.local"}
		previous := Node{cfg: c, names: tables[0], addr: netip.MustParsePrefix("10.9.0.1/24")}
		next := Node{cfg: c, names: tables[1], addr: netip.MustParsePrefix("10.9.0.2/24")}
		require.NoError(t, previous.register(ctx))
		time.Sleep(time.Second)
		require.ErrorIs(t, next.register(ctx), ErrNameTaken)
		nodes[0].Crash()
		require.NoError(t, next.register(ctx))
		cancel()
		require.NoError(t, running.Wait())
	})
}

// TestAddressLostDuringSleep gives the address of an unreachable station to a container.
func TestAddressLostDuringSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		s := &simulation{bus: gossiptest.New(gossiptest.Config{Seed: 1, Gone: time.Millisecond}), ctx: ctx}
		s.c.Network = netip.MustParsePrefix(DefaultNetwork)
		_, host := s.add(t, 1, ipam.Consensus(1))
		s.running.Go(func() error { return host.Run(ctx) })
		s.running.Go(func() error { return s.bus.Run(ctx) })
		require.NoError(t, host.Prime(ctx))
		synctest.Wait()
		laptop, _ := s.join(t, peer.StationName(2))
		n := &Node{ipam: laptop, addr: laptop.Lookup(owner, netip.Prefix{})[0]}

		s.bus.Partition([]peer.Name{1}, []peer.Name{peer.StationName(2)})
		time.Sleep(time.Minute)
		_, err := host.TakeOver(ctx, peer.StationName(2))
		require.NoError(t, err)
		require.NoError(t, host.Claim(ctx, "container", n.addr))
		s.bus.Heal()
		require.ErrorIs(t, n.failIfAddressLost(), ipam.ErrConflict)
		cancel()
		require.NoError(t, s.running.Wait())
	})
}

// simulation has the allocators of a network in memory.
type simulation struct {
	bus     *gossiptest.Bus
	ctx     context.Context
	running errgroup.Group
	c       Config
}

// add makes the allocator of a peer.
func (s *simulation) add(t *testing.T, name peer.Name, b ipam.Bootstrap) (*gossiptest.Node, *ipam.Allocator) {
	node := s.bus.Node(gossip.Member{Name: name, UID: peer.NewUID(), Nickname: name.String()})
	a, err := ipam.New(ipam.Config{Bus: node, Universe: s.c.Network, Bootstrap: b, Store: ipam.NoStore()})
	require.NoError(t, err)
	return node, a
}

// join has a program get its address. kill ends it without a farewell.
func (s *simulation) join(t *testing.T, name peer.Name) (a *ipam.Allocator, kill func()) {
	n := &Node{cfg: s.c, peer: name, parts: new(errgroup.Group)}
	node, a := s.add(t, n.peer, ipam.Observer())
	n.ipam = a
	ctx, cancel := context.WithCancel(s.ctx)
	s.running.Go(func() error { return a.Run(ctx) })
	node.Start()
	addr, err := n.allocate(ctx)
	require.NoError(t, err, name)
	require.True(t, s.c.Network.Contains(addr.Addr()))
	return a, func() {
		node.Crash()
		cancel()
		require.NoError(t, n.parts.Wait())
	}
}
