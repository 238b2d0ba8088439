package network_test

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// A disk carries all stores of a host. The zero value is healthy.
type disk struct {
	mu      sync.Mutex
	err     error
	stalled chan struct{} // closed when the stall ends
}

// write calls store unless the disk is full. It waits while the disk is stalled.
func (d *disk) write(store func()) error {
	d.mu.Lock()
	stalled := d.stalled
	d.mu.Unlock()
	if stalled != nil {
		<-stalled
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.err == nil {
		store()
	}
	return d.err
}

func (d *disk) fill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.err = syscall.ENOSPC
}

func (d *disk) stall() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stalled = make(chan struct{})
}

func (d *disk) repair() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stalled != nil {
		close(d.stalled)
	}
	d.err, d.stalled = nil, nil
}

// diskStore is an allocator's store on a disk.
type diskStore struct {
	ipam.Store
	disk *disk
}

func (s diskStore) Commit(c ipam.Change) error {
	if err := s.disk.write(func() {}); err != nil {
		return err
	}
	return s.Store.Commit(c)
}

// withSickDisk runs a test once with a full disk and once with a stalled disk. The test calls breakDisk to break
// the disk of the first host, which has the lowest name.
func withSickDisk(t *testing.T, test func(t *testing.T, c *cluster, breakDisk func())) {
	for name, fault := range map[string]func(*disk){"full": (*disk).fill, "stalled": (*disk).stall} {
		t.Run(name, func(t *testing.T) {
			simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
				sick := c.hosts[0]
				sick.stop()
				sick.store = diskStore{new(ipam.MemStore), &sick.disk}
				c.start(sick, true)
				time.Sleep(time.Minute)
				defer sick.disk.repair()
				test(t, c, func() { fault(&sick.disk) })
			})
		})
	}
}

// requireWithin checks how long f takes.
func requireWithin(t *testing.T, limit time.Duration, f func()) {
	t.Helper()
	began := time.Now()
	f()
	require.Less(t, time.Since(began), limit)
}

// tryAllocation leaves the allocator of a host with a commit that fails or hangs.
func (h *host) tryAllocation(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := h.addrs.Allocate(ctx, "stuck", netip.Prefix{})
	require.Error(t, err)
}

func TestSickDiskDelaysNoCreation(t *testing.T) {
	withSickDisk(t, func(t *testing.T, c *cluster, breakDisk func()) {
		sick, b := c.hosts[0], c.hosts[1]
		breakDisk()
		sick.tryAllocation(t)
		var shop network.Network
		requireWithin(t, time.Second, func() {
			b.create(t, "job")
			shop = b.create(t, "shop")
			require.NoError(t, b.Remove(t.Context(), "job"))
		})
		blog := sick.create(t, "blog") // the other hosts store it
		c.requireNetworks(shop, blog)

		sick.disk.repair()
		time.Sleep(15 * time.Second)
		sick.disk.fill() // so that the host stores nothing when it stops
		sick.stop()
		sick.disk.repair()
		c.start(sick, true)
		require.ElementsMatch(t, []network.Network{shop, blog}, sick.List())
	})
}

func TestLoneHostReportsFullDisk(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		c.hosts[0].disk.fill()
		_, err := c.hosts[0].Create(t.Context(), network.Network{Name: "shop"})
		require.ErrorIs(t, err, syscall.ENOSPC)
	})
}

func TestRulesDoNotWaitForSickDisk(t *testing.T) {
	withSickDisk(t, func(t *testing.T, c *cluster, breakDisk func()) {
		sick, b, other := c.hosts[0], c.hosts[1], c.hosts[2]
		breakDisk()
		shop := b.create(t, "shop")
		virtual, onB := b.serve(t, shop.Subnet)
		time.Sleep(time.Minute)
		_, onOther := other.serve(t, shop.Subnet)
		sick.requireService(t, virtual, onB, onOther)

		// The sick host takes over from two gateways in a row, and each takeover changes its stored term.
		for i, gateway := range []*host{b, other} {
			offer := network.Offer{Prefix: prefix(fmt.Sprintf("192.168.%d.0/24", i)), Via: prefix("10.32.0.9/12")}
			require.NoError(t, gateway.SetOffers([]network.Offer{offer}))
			time.Sleep(time.Second)
			offer.Via = prefix("10.32.0.1/12")
			require.NoError(t, sick.SetOffers([]network.Offer{offer}))
			time.Sleep(time.Second)
			require.NoError(t, gateway.SetOffers(nil))
			time.Sleep(time.Second)
			offer.Via = prefix("10.32.0.9/12")
			require.NoError(t, gateway.SetOffers([]network.Offer{offer}))
			time.Sleep(time.Second)
			route, _ := network.RouteTo(gateway.Routes(), "", offer.Prefix.Addr())
			require.Equal(t, sick.name, route.Gateways[0].Peer)
			require.NoError(t, gateway.SetOffers(nil))
		}
	})
}

func TestSickHostGivesUpItsLease(t *testing.T) {
	withSickDisk(t, func(t *testing.T, c *cluster, breakDisk func()) {
		breakDisk()
		go c.hosts[0].ServiceAddr(t.Context(), web, c.universe)
		time.Sleep(100 * time.Millisecond)
		requireWithin(t, 3*time.Second, func() { c.hosts[1].serve(t, c.universe) })
	})
}

func TestEvictionSkipsSickHolder(t *testing.T) {
	withSickDisk(t, func(t *testing.T, c *cluster, breakDisk func()) {
		subnet, virtual := fullNetwork(t, c.hosts[:2]...)
		time.Sleep(time.Minute)
		breakDisk()
		requireWithin(t, 8*time.Second, func() {
			got, err := c.hosts[1].allocate(t, "db", subnet)
			require.NoError(t, err)
			require.Equal(t, virtual[1], got)
		})
	})
}

func TestCreationDoesNotWaitForDeadHost(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		c.hosts[0].stop() // it stays a member for ten seconds
		requireWithin(t, 4*time.Second, func() { c.hosts[1].create(t, "shop") })
		c.silent.Store(c.hosts[0].name, true)
		requireWithin(t, time.Second, func() { c.hosts[2].create(t, "blog") })
	})
}

// The coordinator carries out the request, but is cut off before anybody hears the result. The requester then
// carries out the request itself.
func TestRepeatedRequestCreatesOneNetwork(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		a, b := c.hosts[0], c.hosts[1]
		calls := c.startBare(9).calls
		rpc.Handle(calls, "hold", func(context.Context, peer.Name, struct{}) (struct{}, error) {
			time.Sleep(100 * time.Millisecond) // until the other grants have arrived
			c.bus.Partition([]peer.Name{a.name, 9}, []peer.Name{b.name})
			return struct{}{}, nil
		})
		time.Sleep(5 * time.Second)
		shop := b.create(t, "shop")
		require.Len(t, a.List(), 1)
		c.bus.Heal()
		c.requireNetworks(shop)
	})
}

// A build runner removes its network and vanishes at once. So does a host that has just created a network.
func TestChangeOutlivesItsHost(t *testing.T) {
	simulate(t, "10.32.0.0/12", 4, 0, func(t *testing.T, c *cluster) {
		c.mute.Store(c.hosts[0].name, true)
		shop := c.hosts[0].create(t, "shop")
		c.hosts[0].stop()
		c.hosts = c.hosts[1:]
		blog := c.hosts[1].create(t, "blog")
		c.requireNetworks(shop, blog)

		c.mute.Store(c.hosts[0].name, true)
		require.NoError(t, c.hosts[0].Remove(t.Context(), "blog"))
		c.hosts[0].stop()
		c.hosts = c.hosts[1:]
		c.requireNetworks(shop)
	})
}

// The subnet of a removed network is the first choice for a new network, but its owner cannot give it away.
func TestNewNetworkAvoidsSickOwner(t *testing.T) {
	withSickDisk(t, func(t *testing.T, c *cluster, breakDisk func()) {
		sick, b := c.hosts[0], c.hosts[1]
		sick.create(t, "job")
		require.NoError(t, sick.Remove(t.Context(), "job")) // before other hosts have taken spare addresses
		time.Sleep(time.Minute)
		breakDisk()
		requireWithin(t, 2*time.Second, func() {
			_, err := b.allocate(t, "db", b.create(t, "shop").Subnet)
			require.NoError(t, err)
		})
	})
}
