package network_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// settleTime covers the detection of a failure, the grace period for restarts, and some lost messages.
const settleTime = 3 * time.Minute

// survival is one run of TestSurvival.
type survival struct {
	*cluster
	rand    *rand.Rand
	last    peer.Name
	subnets []netip.Prefix // the default subnet, the networks, and subnets that are no network
	serial  int
}

// TestSurvival grows, shrinks and restarts a cluster while its hosts allocate in the default network, in
// named networks and in explicit subnets. Some hosts behave like Weave Net: they donate ranges, but
// know no networks and never ask for spare addresses. Whenever the cluster has settled, its ring must stay
// unchanged, and after the loss of a host all other hosts must be able to allocate in every subnet.
func TestSurvival(t *testing.T) {
	for seed := range uint64(labtest.Size(t, 1, 6)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runSurvival(t, seed) })
		})
	}
}

func runSurvival(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	bus := gossiptest.New(gossiptest.Config{Seed: seed, Loss: 0.02 * float64(seed%3), Duplicate: 0.02})
	s := &survival{cluster: &cluster{t: t, bus: bus, universe: prefix("10.32.0.0/18")}, rand: r}
	s.subnets = []netip.Prefix{s.universe}
	for i := range 1 + r.IntN(3) { // the remaining hosts start without a range
		s.seeds = append(s.seeds, peer.Name(i+1))
	}
	for i := range 3 + r.IntN(3) + int(seed%2) {
		s.join(i != 1 || seed%2 == 0)
	}
	go bus.Run(t.Context())
	time.Sleep(10 * time.Second)
	for range 3 {
		for range 12 {
			s.step()
			time.Sleep(time.Duration(r.IntN(3000)) * time.Millisecond)
		}
		s.requireIdle()
		s.loseHost()
	}
}

func (s *survival) join(current bool) {
	s.last++
	h := &host{name: s.last, store: new(ipam.MemStore)}
	s.hosts = append(s.hosts, h)
	s.start(h, current)
}

func (s *survival) current() []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h.Registry == nil })
}

func pick[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

func (s *survival) step() {
	t, h := s.t, pick(s.rand, s.current())
	s.serial++
	switch x := s.rand.IntN(12); {
	case x < 2:
		if n, err := h.Create(t.Context(), network.Network{Name: fmt.Sprint("net", s.serial)}); err == nil { // requests may be lost
			s.subnets = append(s.subnets, n.Subnet)
		}
	case x < 3:
		subnet := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, byte(1 + s.serial%6), 0}), 24+s.serial%5)
		if !slices.ContainsFunc(s.subnets[1:], subnet.Overlaps) && s.fill(h, subnet, 1) {
			s.subnets = append(s.subnets, subnet)
		}
	case x < 7:
		s.fill(pick(s.rand, s.hosts), pick(s.rand, s.subnets), 1+s.rand.IntN(100))
	case x < 9:
		for _, o := range h.addrs.Owners() {
			if o.Owner[0] == 'c' && s.rand.IntN(2) == 0 {
				require.NoError(t, h.addrs.FreeAll(t.Context(), o.Owner))
			}
		}
	case x < 10:
		h.stop()
		time.Sleep(time.Duration(s.rand.IntN(60)) * time.Second)
		s.start(h, true)
		time.Sleep(5 * time.Second)
	case x < 11 && len(s.current()) > 3:
		require.NoError(t, h.addrs.Release(t.Context()))
		time.Sleep(time.Minute) // other hosts learn of the release even if messages are lost
		s.remove(h)
	case len(s.hosts) < 7:
		s.join(true)
		time.Sleep(5 * time.Second)
	}
}

func (s *survival) remove(h *host) {
	h.stop()
	s.hosts = slices.DeleteFunc(s.hosts, func(other *host) bool { return other == h })
}

// fill allocates up to n addresses, but leaves the subnet less than half full. It reports whether it has
// allocated all of them.
func (s *survival) fill(h *host, subnet netip.Prefix, n int) bool {
	room := 1<<(32-subnet.Bits())/2 - 2
	for addr := range s.requireUnique() {
		if subnet.Contains(addr) {
			room--
		}
	}
	for i := range min(n, room) {
		_, err := h.allocate(s.t, fmt.Sprint("c", s.serial, "-", i), subnet)
		require.NoError(s.t, err)
	}
	return n <= room
}

// requireUnique checks that no address has two owners, and returns the owners.
func (c *cluster) requireUnique() map[netip.Addr]string {
	owners := map[netip.Addr]string{}
	for _, h := range c.hosts {
		for _, o := range h.addrs.Owners() {
			for _, p := range o.Addrs {
				if other, taken := owners[p.Addr()]; taken {
					c.t.Fatalf("%s belongs to %s, and to %s on %s", p, other, o.Owner, h.name)
				}
				owners[p.Addr()] = o.Owner
			}
		}
	}
	return owners
}

// requireIdle waits until the ring has stopped changing, and checks that it then stays the same. The
// wait includes the ten minutes after which hosts begin to even out their shares of the whole range.
func (c *cluster) requireIdle() {
	time.Sleep(10*time.Minute + settleTime)
	before := c.hosts[0].addrs.Status().Entries
	time.Sleep(settleTime)
	for _, h := range c.hosts {
		require.Equal(c.t, before, h.addrs.Status().Entries, "the ring of %s", h.name)
		require.Empty(c.t, h.addrs.Status().Disputes)
	}
}

// loseHost cuts off a host, and has all hosts allocate. The host then returns, or is removed for good.
func (s *survival) loseHost() {
	t, lost := s.t, pick(s.rand, s.hosts)
	s.bus.Partition([]peer.Name{lost.name})
	for _, subnet := range s.subnets {
		limited, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		_, _ = lost.addrs.Allocate(limited, "cut off", subnet) // succeeds if the host has spare addresses
		cancel()
		for _, h := range s.hosts {
			if h != lost {
				addr, err := h.allocate(t, "probe", subnet)
				require.NoError(t, err, "on %s, without %s", h.name, lost.name)
				s.requireUnique()
				require.NoError(t, h.addrs.Free(t.Context(), "probe", addr))
			}
		}
		if h := pick(s.rand, s.current()); h != lost && subnet.Bits() <= 24 {
			_, err := h.ServiceAddr(t.Context(), fmt.Sprint("service", s.serial), subnet)
			require.NoError(t, err, "on %s, without %s", h.name, lost.name)
		}
	}
	s.requireUnique()
	if len(s.current()) <= 3 || s.rand.IntN(2) == 0 {
		_ = lost.addrs.FreeAll(t.Context(), "cut off") // it may have none
		s.bus.Heal()
		time.Sleep(time.Minute)
		return
	}
	s.remove(lost)
	s.bus.Heal()
	time.Sleep(time.Minute)
	_, err := s.hosts[0].addrs.TakeOver(t.Context(), lost.name)
	require.NoError(t, err)
	time.Sleep(time.Minute)
}

// holders returns the hosts that own a part of a subnet.
func (c *cluster) holders(subnet netip.Prefix) (list []*host) {
	ring := c.hosts[0].addrs.Status().Entries
	for _, h := range c.hosts {
		if slices.ContainsFunc(ring, func(e ipam.Entry) bool { return e.Peer == h.name && subnet.Contains(netip.MustParseAddr(e.Token)) }) {
			list = append(list, h)
		}
	}
	return list
}

// Hosts fail one after another, and nobody removes them. The subnet moves on to the remaining hosts.
func TestSuccessiveFailures(t *testing.T) {
	simulate(t, "10.32.0.0/12", 8, 0, func(t *testing.T, c *cluster) {
		shop := c.hosts[0].create(t, "shop")
		time.Sleep(2 * time.Second)
		require.Len(t, c.holders(shop.Subnet), 3)
		for len(c.hosts) > 2 {
			lost := c.holders(shop.Subnet)[0]
			lost.stop()
			c.hosts = slices.DeleteFunc(c.hosts, func(h *host) bool { return h == lost })
			time.Sleep(time.Minute)
			require.Contains(t, []int{2, 3, 4}, len(c.holders(shop.Subnet)))
		}
		_, err := c.hosts[0].allocate(t, "db", shop.Subnet)
		require.NoError(t, err)
	})
}

// A network and an explicit subnet exist before the other hosts are upgraded.
func TestUpgradeSpreadsExistingSubnets(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 3, func(t *testing.T, c *cluster) {
		first, explicit := c.hosts[0], prefix("10.33.0.0/24")
		first.stop()
		first.store = new(ipam.MemStore)
		c.start(first, true)
		shop := first.create(t, "shop")
		_, err := first.allocate(t, "db", explicit)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Equal(t, []*host{first}, c.holders(shop.Subnet), "Weave Net would use the range for the default network")
		for _, h := range c.hosts { // all at once, so that the subnet is known only from the allocation
			h.stop()
		}
		for _, h := range c.hosts {
			c.start(h, true)
		}
		time.Sleep(time.Minute)
		first.stop()
		for _, h := range c.hosts[1:] {
			addr, err := h.allocate(t, "default", netip.Prefix{})
			require.NoError(t, err)
			require.False(t, explicit.Contains(addr), "the default network has used a spare address")
			for _, subnet := range []netip.Prefix{shop.Subnet, explicit} {
				_, err := h.allocate(t, "db", subnet)
				require.NoError(t, err)
			}
		}
	})
}

func TestRemoveWithDeadHost(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		a, dead := c.hosts[0], c.hosts[1]
		spare := a.create(t, "spare")
		dead.create(t, "founded")
		service, used := a.create(t, "service"), a.create(t, "used")
		time.Sleep(time.Minute)
		_, err := dead.ServiceAddr(t.Context(), web, service.Subnet)
		require.NoError(t, err)
		_, err = dead.allocate(t, "job", spare.Subnet)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, dead.addrs.FreeAll(t.Context(), "job"))
		time.Sleep(6 * time.Second)
		_, err = dead.allocate(t, "db", used.Subnet)
		require.NoError(t, err)
		time.Sleep(100 * time.Millisecond)
		dead.stop()
		require.NoError(t, a.Remove(t.Context(), "spare"), "while the dead host is still a member")
		time.Sleep(time.Minute)
		require.NoError(t, a.Remove(t.Context(), "founded"))
		require.NoError(t, a.Remove(t.Context(), "service"))
		require.ErrorContains(t, a.Remove(t.Context(), "used"), "host2 owns addresses")
		require.NotContains(t, c.holders(a.create(t, "new").Subnet), dead)
	})
}

// A host fails just after it has started the first backend of a service. Its record already lists the
// virtual address, but its tokens report only the backend's address.
func TestRemoveWithDeadBackend(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, dead := c.hosts[0], c.hosts[1]
		shop := a.create(t, "shop")
		time.Sleep(6 * time.Second)
		addr, err := dead.allocate(t, "web", shop.Subnet)
		require.NoError(t, err)
		time.Sleep(100 * time.Millisecond)
		dead.SetServiceRange(shop.Subnet, netip.PrefixFrom(addr, 26).Masked()) // in its own range, so that no range moves
		_, err = dead.ServiceAddr(t.Context(), web, shop.Subnet)
		require.NoError(t, err)
		dead.SetBackends([]network.Backend{{Service: web, Addr: netip.PrefixFrom(addr, shop.Subnet.Bits())}})
		time.Sleep(time.Second)
		require.NotEmpty(t, a.Services()[0].Addrs)
		dead.stop()
		require.ErrorContains(t, a.Remove(t.Context(), "shop"), "host2 owns addresses")
	})
}

// In a large cluster, the ordinary range of a host is as small as a range of spare addresses. The host must
// use that range for the default network, although the lowest free address is in an explicit subnet.
func TestLargeClusterWithExplicitSubnet(t *testing.T) {
	labtest.Heavy(t)
	simulate(t, "10.32.0.0/12", 33, 30, func(t *testing.T, c *cluster) {
		a, explicit := c.hosts[0], prefix("10.32.0.0/24")
		_, err := a.allocate(t, "db", explicit)
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		before := a.addrs.Status().FreeIPs
		addr, err := a.allocate(t, "web", netip.Prefix{})
		require.NoError(t, err)
		require.Equal(t, int(before)-1, int(a.addrs.Status().FreeIPs), "the host has asked for ranges that it does not need")
		require.False(t, explicit.Contains(addr))
	})
}

// The reachable hosts have so few of the free addresses that the candidates of most services miss them.
func TestServiceAddrWithFewSpares(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, dead := c.hosts[0], c.hosts[1]
		shop := a.create(t, "shop")
		time.Sleep(time.Minute)
		dead.stop()
		for i := range 124 {
			_, err := a.allocate(t, fmt.Sprint(i), shop.Subnet)
			require.NoError(t, err)
		}
		time.Sleep(time.Minute)
		for i := range 3 {
			_, err := a.ServiceAddr(t.Context(), fmt.Sprint("s", i), shop.Subnet)
			require.NoError(t, err)
			require.Equal(t, shop.Subnet, a.Services()[i].Subnet)
			a.SetServiceRange(shop.Subnet, netip.PrefixFrom(shop.Subnet.Addr(), 24+i%2))
		}
		_, err := a.ServiceAddr(t.Context(), "last", shop.Subnet)
		require.ErrorContains(t, err, "(host2) has free addresses but is unreachable")
		c.requireUnique()
	})
}

// Ranges are never joined again, so new networks must reuse the divided subnets of removed networks.
func TestRingDoesNotGrowWithChurn(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		a := c.hosts[0]
		var first network.Network
		for i := range 10 {
			n := a.create(t, "job")
			if i == 0 {
				first = n
			}
			require.Equal(t, first.Subnet, n.Subnet)
			time.Sleep(5 * time.Second)
			require.NoError(t, a.Remove(t.Context(), "job"))
			time.Sleep(time.Second)
			_, err := c.hosts[2].allocate(t, fmt.Sprint(i), netip.Prefix{})
			require.NoError(t, err)
		}
		require.Len(t, a.addrs.Status().Entries, 3+4, "the network's three ranges, and the rest of the range that it divides")
	})
}
