package network_test

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// startJob starts the only backend of a service on the host.
func (h *host) startJob(t *testing.T, service string, subnet netip.Prefix) (virtual netip.Addr) {
	t.Helper()
	addr, err := h.allocate(t, "job", subnet)
	require.NoError(t, err, service)
	virtual, err = h.ServiceAddr(t.Context(), service, subnet)
	require.NoError(t, err, service)
	h.SetBackends([]network.Backend{{Service: service, Addr: netip.PrefixFrom(addr, subnet.Bits())}})
	return virtual
}

// runJob is like startJob, but ends the job after a second.
func (h *host) runJob(t *testing.T, service string, subnet netip.Prefix) (virtual netip.Addr) {
	t.Helper()
	virtual = h.startJob(t, service, subnet)
	time.Sleep(time.Second)
	h.SetBackends(nil)
	require.NoError(t, h.addrs.FreeAll(t.Context(), "job"))
	return virtual
}

// fullNetwork returns the subnet of a network of 14 addresses. One is allocated on the first host, and the
// others belong to the ended services s0 to s12, which have run on the hosts in turn.
func fullNetwork(t *testing.T, hosts ...*host) (subnet netip.Prefix, virtual []netip.Addr) {
	t.Helper()
	n, err := hosts[0].Create(t.Context(), network.Network{Name: "ci", Subnet: prefix("10.33.0.0/28")})
	require.NoError(t, err)
	time.Sleep(5 * time.Second)
	for i := range 13 {
		virtual = append(virtual, hosts[i%len(hosts)].runJob(t, fmt.Sprint("s", i), n.Subnet))
	}
	_, err = hosts[0].allocate(t, "last", n.Subnet)
	require.NoError(t, err)
	time.Sleep(time.Second)
	require.Len(t, hosts[0].Services(), 13, "a service has lost its address before the subnet was full")
	return n.Subnet, virtual
}

func (h *host) translates(addr netip.Addr) bool {
	return slices.ContainsFunc(*h.notified.Load(), func(s network.Service) bool { return slices.Contains(s.Addrs, addr) })
}

func TestFullSubnetReleasesOldest(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		subnet, virtual := fullNetwork(t, c.hosts[:2]...)
		const slow = 1500 * time.Millisecond
		c.hosts[2].onServices.Store(new(func() { time.Sleep(slow) }))
		for i, want := range virtual[:6] {
			began := time.Now()
			got, err := c.hosts[i/2%2].allocate(t, fmt.Sprint(i), subnet)
			require.NoError(t, err)
			require.Equal(t, want, got)
			for _, h := range c.hosts {
				require.False(t, h.translates(got), "the clients on %s still translate the address", h.name)
			}
			require.Less(t, time.Since(began), slow+time.Second)
		}
		c.hosts[2].onServices.Store(nil)

		// New services get such addresses too, also on a host that has no range in the subnet.
		for i, want := range virtual[6:9] {
			got, err := c.hosts[i].ServiceAddr(t.Context(), fmt.Sprint("new", i), subnet)
			require.NoError(t, err)
			require.Equal(t, want, got)
			c.hosts[i].SetBackends([]network.Backend{{Service: fmt.Sprint("new", i), Addr: netip.PrefixFrom(virtual[i], 28)}})
		}
		for i := range virtual[9:] {
			_, err := c.hosts[2].allocate(t, fmt.Sprint("rest", i), subnet)
			require.NoError(t, err)
		}
		_, err := c.hosts[1].allocate(t, "too many", subnet)
		require.ErrorIs(t, err, ipam.ErrExhausted)
		_, err = c.hosts[1].ServiceAddr(t.Context(), "too-many", subnet)
		require.ErrorIs(t, err, ipam.ErrExhausted)
		require.Len(t, c.hosts[0].Services(), 3)
		c.requireUnique()
	})
}

func TestConcurrentCallsInFullSubnet(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		subnet, virtual := fullNetwork(t, c.hosts...)
		allocateSix := func(prefix string, hosts ...*host) []netip.Addr {
			began, got, errs := time.Now(), make([]netip.Addr, 12), make([]error, 12)
			var wg sync.WaitGroup
			for i := range got { // each owner calls twice
				wg.Go(func() { got[i], errs[i] = hosts[i%len(hosts)].allocate(t, fmt.Sprint(prefix, i%6), subnet) })
			}
			wg.Wait()
			require.Equal(t, make([]error, 12), errs)
			require.Less(t, time.Since(began), 2*time.Second)
			time.Sleep(time.Minute)
			c.requireUnique()
			return got[:6]
		}
		require.ElementsMatch(t, virtual[:6], allocateSix("one host", c.hosts[0]))
		require.Len(t, c.hosts[0].Services(), 7)
		allocateSix("all hosts", c.hosts...)
	})
}

// The ring tells only after some seconds that another host has freed an address.
func TestFreeAddressElsewhereComesFirst(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		subnet, _ := fullNetwork(t, c.hosts...)
		for i := range 4 {
			time.Sleep(time.Minute)
			require.NoError(t, c.hosts[i%2].addrs.FreeAll(t.Context(), "last"))
			_, err := c.hosts[1-i%2].allocate(t, "last", subnet)
			require.NoError(t, err)
			require.Len(t, c.hosts[1-i%2].Services(), 13)
		}
	})
}

// Only the host that is starting a backend knows that the oldest service is about to return.
func TestReturningServiceKeepsItsAddress(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		holder, other := c.hosts[0], c.hosts[1]
		subnet, virtual := fullNetwork(t, holder)
		_, err := other.ServiceAddr(t.Context(), "s0", subnet)
		require.NoError(t, err)
		got, err := holder.allocate(t, "db", subnet)
		require.NoError(t, err)
		require.Equal(t, virtual[1], got)
		time.Sleep(time.Second)
		require.True(t, other.translates(virtual[0]))
	})
}

// A station owns only single addresses.
func TestPeerWithoutRangesInFullSubnet(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		subnet, virtual := fullNetwork(t, c.hosts...)
		station := &host{name: 9}
		c.start(station, true)
		require.Equal(t, virtual[1], station.startJob(t, "web", subnet))
		require.Equal(t, []netip.Prefix{netip.PrefixFrom(virtual[0], 28)}, station.addrs.Lookup("job", subnet))
		_, err := station.ServiceAddr(t.Context(), "web", c.universe)
		require.NoError(t, err)
		require.Zero(t, station.addrs.Status().FreeIPs, "the station has taken a range")
	})
}

func TestStuckPeerDoesNotKeepSubnetFull(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		subnet, virtual := fullNetwork(t, c.hosts[0])
		c.hosts[1].onServices.Store(new(func() { <-t.Context().Done() }))
		got, err := c.hosts[0].allocate(t, "db", subnet)
		require.NoError(t, err)
		require.Equal(t, virtual[0], got)
	})
}

// A peer has a record, but neither grants leases nor confirms that it has forgotten an address.
func TestPeerWhoseCallsFail(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		records := c.startBare(9).records
		subnet, virtual := fullNetwork(t, c.hosts...)
		began := time.Now()
		got, err := c.hosts[1].allocate(t, "db", subnet)
		require.NoError(t, err)
		require.Equal(t, virtual[0], got)
		require.GreaterOrEqual(t, time.Since(began), time.Second)

		var announced string
		for _, value := range records.Prefix("peer/" + c.hosts[0].name.String()) {
			announced += string(value)
		}
		require.NotContains(t, announced, `"s0"`)
		require.Contains(t, announced, `"s2"`)
	})
}

func TestAddressWithoutBackendIsFreedSoon(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		h := c.hosts[0]
		ended := h.runJob(t, "ended", c.universe)
		for _, name := range []string{"ended", "refused"} {
			_, err := h.ServiceAddr(t.Context(), name, c.universe)
			require.NoError(t, err)
		}
		time.Sleep(80 * time.Second)
		h.requireService(t, ended)
		require.Len(t, h.addrs.Owners(), 1)
	})
}

func TestEndedServicesDoNotOverflowTheRecord(t *testing.T) {
	const older, newer = 500, 3900
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		h := c.hosts[0]
		restart := func() { h.stop(); c.start(h, true); time.Sleep(30 * time.Second) }
		// A restart finds these addresses in the allocator, which is much quicker than running the jobs.
		addEnded := func(group string, count int) {
			for i := range count {
				_, err := h.allocate(t, fmt.Sprintf("weave:service:%s%058d@", group, i), c.universe)
				require.NoError(t, err)
			}
			restart()
		}
		h.store = new(ipam.MemStore)
		restart()
		addEnded("older", older)
		addEnded("newer", newer)
		require.Len(t, h.Services(), older+newer)
		time.Sleep(time.Minute)
		left := h.Services()
		require.Len(t, left, newer)
		require.Contains(t, left[newer-1].Name, "newer")
	})
}

func TestRestartKeepsExpiry(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		h := c.hosts[0]
		h.stop()
		h.store = new(ipam.MemStore)
		c.start(h, true)
		h.runJob(t, "first", c.universe)
		ended := time.Now()
		second := h.runJob(t, "second", c.universe)
		time.Sleep(15 * time.Second)
		synctest.Wait()
		stored := h.state // as after a crash
		h.stop()
		h.state = stored
		time.Sleep(time.Until(ended.Add(24*time.Hour - 5*time.Minute)))
		c.start(h, true)
		time.Sleep(4 * time.Minute)
		require.Len(t, h.Services(), 2)
		require.Equal(t, second, h.runJob(t, "second", c.universe))
		time.Sleep(2 * time.Minute)
		h.requireService(t, second)
	})
}
