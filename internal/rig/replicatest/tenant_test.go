package replicatest

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// onEachBus runs a test with two peers of the fake bus, and with two routers that a third router connects.
func onEachBus(t *testing.T, test func(t *testing.T, a, b gossip.Bus)) {
	t.Run("gossiptest", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			bus := gossiptest.New(gossiptest.Config{})
			a, b := bus.Node(gossip.Member{Name: 1, UID: 1}), bus.Node(gossip.Member{Name: 2, UID: 2})
			runEngine(t, bus.Run)
			time.Sleep(time.Second)
			test(t, a, b)
		})
	})

	t.Run("mesh", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			network := meshtest.NewNetwork(time.Millisecond)
			var routers []*mesh.Router
			for i := range byte(3) {
				addr := netip.AddrFrom4([4]byte{10, 0, 0, i + 1})
				r, err := mesh.New(mesh.Config{
					Name: peer.Name(i + 1), Network: network.Host(addr), Listen: netip.AddrPortFrom(addr, mesh.DefaultPort),
					Targets: []string{"10.0.0.3"}, NoDiscovery: true,
				})
				require.NoError(t, err)
				runEngine(t, r.Run)
				routers = append(routers, r)
			}
			time.Sleep(5 * time.Second)
			test(t, routers[0], routers[1])
		})
	})
}

// runEngine runs an engine until the test ends. The result is closed when the engine has stopped.
func runEngine(t *testing.T, run func(context.Context) error) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		assert.NoError(t, run(t.Context()))
	}()
	t.Cleanup(func() { <-done })
	return done
}

func TestAddressPoolIsCreatedAgain(t *testing.T) {
	onEachBus(t, func(t *testing.T, a, b gossip.Bus) {
		open := func(bus gossip.Bus, store ipam.Store) *ipam.Allocator {
			pool, err := ipam.New(ipam.Config{
				Bus: bus, Channel: "pool", Store: store, Universe: netip.MustParsePrefix("10.9.0.0/24"), Bootstrap: ipam.Consensus(2),
			})
			require.NoError(t, err)
			return pool
		}
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()

		unused := open(a, new(ipam.MemStore))
		require.NoError(t, unused.Close())
		require.ErrorIs(t, unused.Prime(ctx), ipam.ErrClosed)
		<-runEngine(t, unused.Run)

		store := new(ipam.MemStore)
		first, other := open(a, store), open(b, new(ipam.MemStore))
		stopped := runEngine(t, first.Run)
		runEngine(t, other.Run)
		addr, err := first.Allocate(ctx, "web", netip.Prefix{})
		require.NoError(t, err)
		require.NoError(t, first.Close())
		<-stopped

		again := open(a, store)
		require.NoError(t, first.Close(), "does not affect the new allocator")
		runEngine(t, again.Run)
		require.Equal(t, []netip.Prefix{addr}, again.Lookup("web", netip.Prefix{}))

		time.Sleep(time.Second)
		require.NoError(t, again.Release(ctx))
		require.NoError(t, again.Close())
		time.Sleep(time.Second)
		require.NoError(t, other.Claim(ctx, "db", addr), "the released range has not arrived")
	})
}

func TestBlockAllocatorIsCreatedAgain(t *testing.T) {
	onEachBus(t, func(t *testing.T, a, _ gossip.Bus) {
		for range 2 {
			blocks, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: a, Range: netip.MustParsePrefix("fd00::/48"), Store: new(ipam.MemStore)})
			require.NoError(t, err)
			stopped := runEngine(t, blocks.Run)
			require.NoError(t, blocks.Close())
			<-stopped
		}
	})
}

func TestNameTableIsCreatedAgain(t *testing.T) {
	onEachBus(t, func(t *testing.T, a, b gossip.Bus) {
		other, err := dns.New(dns.Config{Bus: b, IPv6: true})
		require.NoError(t, err)
		lookup := func() []netip.Addr {
			time.Sleep(time.Second)
			addrs, _ := other.Lookup("web.weave.local.")
			return addrs
		}

		for _, text := range []string{"10.9.0.1", "10.9.0.2"} {
			table, err := dns.New(dns.Config{Bus: a, IPv6: true})
			require.NoError(t, err)
			stopped := runEngine(t, table.Run)

			addr := netip.MustParseAddr(text)
			require.NoError(t, table.Register("web.weave.local.", "web", addr))
			require.Equal(t, []netip.Addr{addr}, lookup())

			table.UnregisterAll()
			require.NoError(t, table.Close())
			<-stopped
			require.Empty(t, lookup())
		}
	})
}
