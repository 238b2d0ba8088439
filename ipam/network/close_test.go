package network_test

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// meshPeers returns the configurations for three registries, whose routers and allocators are running.
func meshPeers(t *testing.T) (configs []network.Config) {
	underlay := meshtest.NewNetwork(time.Millisecond)
	for i := range byte(3) {
		addr := netip.AddrFrom4([4]byte{192, 0, 2, i + 1})
		router, err := mesh.New(mesh.Config{
			Name: peer.Name(i + 1), Targets: []string{"192.0.2.1"},
			Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Network: underlay.Host(addr),
		})
		require.NoError(t, err)
		allocator, err := ipam.New(ipam.Config{Bus: router, Universe: prefix("10.32.0.0/16"), Bootstrap: ipam.Seed(1, 2, 3), Store: new(ipam.MemStore)})
		require.NoError(t, err)

		go router.Run(t.Context())
		go allocator.Run(t.Context())
		configs = append(configs, network.Config{Bus: router, IPAM: allocator})
	}

	t.Cleanup(func() { time.Sleep(time.Minute) }) // the clock stops when the test has ended
	time.Sleep(10 * time.Second)
	return configs
}

func startRegistry(t *testing.T, c network.Config) *host {
	r, err := network.New(c)
	require.NoError(t, err)

	ended := make(chan error, 1)
	go func() { ended <- r.Run(context.Background()) }() // only Close can end it
	t.Cleanup(func() {
		require.NoError(t, r.Close())
		require.NoError(t, <-ended)
	})
	return &host{Registry: r, addrs: c.IPAM}
}

func TestCloseAndReplace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		configs := meshPeers(t)
		first := startRegistry(t, configs[0]) // the coordinator
		other := startRegistry(t, configs[1])
		shop := first.create(t, "shop")
		virtual, _ := first.serve(t, shop.Subnet)
		time.Sleep(time.Second)
		require.Len(t, other.Services()[0].Backends, 1)

		first.SetBackends(nil)
		require.NoError(t, first.Close())
		synctest.Wait()
		for _, s := range other.Services() {
			require.Empty(t, s.Backends, "the last change has arrived when Close returns")
		}

		_, err := first.Create(t.Context(), network.Network{Name: "blog"})
		require.ErrorIs(t, err, net.ErrClosed)
		_, err = first.ServiceAddr(t.Context(), web, shop.Subnet)
		require.ErrorIs(t, err, net.ErrClosed)
		require.ErrorIs(t, first.Remove(t.Context(), "shop"), net.ErrClosed)
		require.ErrorIs(t, first.SetOffers(nil), net.ErrClosed)

		blog := other.create(t, "blog")
		second := startRegistry(t, configs[0])
		require.NoError(t, first.Close(), "a repeated call leaves the new Registry alone")
		wiki := second.create(t, "wiki")
		again, backend := second.serve(t, shop.Subnet)
		require.Equal(t, virtual, again)

		time.Sleep(10 * time.Minute)
		require.Equal(t, []network.Network{blog, shop, wiki}, second.List())
		require.Equal(t, second.List(), other.List())
		require.Equal(t, []netip.Addr{backend.Addr.Addr()}, other.Services()[0].Backends)

		// Each replacement would otherwise leave another copy of the virtual address in the map.
		records, err := gossip.NewMap(gossip.MapConfig{Bus: configs[2].Bus, Channel: "overweave-networks"})
		require.NoError(t, err)
		go records.Run(t.Context())
		require.NoError(t, records.WaitSync(t.Context()))
		var copies []string
		for key := range records.Prefix("") {
			if strings.HasSuffix(key, "/"+virtual.String()) {
				copies = append(copies, key)
			}
		}
		require.Len(t, copies, 1)
	})
}

func TestCloseWithoutRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := meshPeers(t)[0]
		c.Store = stubStore{save: func([]byte) error {
			t.Error("a start that has failed must not replace the state")
			return nil
		}}
		r, err := network.New(c)
		require.NoError(t, err)

		waiting := make(chan error)
		go func() {
			_, err := r.Lookup(t.Context(), "shop")
			waiting <- err
		}()
		synctest.Wait()

		require.NoError(t, r.Close())
		require.ErrorIs(t, <-waiting, net.ErrClosed)
		require.ErrorIs(t, r.WaitSync(t.Context()), net.ErrClosed)
		require.NoError(t, r.Run(t.Context()))
		require.ErrorContains(t, r.Run(t.Context()), "Run was called before")

		c.Store = nil
		startRegistry(t, c)
	})
}

func TestFailedNewLeavesItsChannels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := meshPeers(t)[0]
		other, err := rpc.New(rpc.Config{Bus: c.Bus, Channel: "overweave-networks-rpc"})
		require.NoError(t, err)
		_, err = network.New(c)
		require.ErrorIs(t, err, gossip.ErrChannelTaken)

		require.NoError(t, other.Close())
		startRegistry(t, c)
	})
}
