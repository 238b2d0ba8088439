package hostaddr

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestExposuresOfOldFile checks that a file without a record of the host's addresses differs from one with an empty record.
func TestExposuresOfOldFile(t *testing.T) {
	s, err := store.Open(nodeext.Prefix(t.TempDir()))
	require.NoError(t, err)
	defer s.Close()
	_, recorded, err := load(s)
	require.NoError(t, err)
	require.False(t, recorded)
	for _, want := range [][]exposure{nil, {{Address: netip.MustParsePrefix("10.32.0.1/12"), Bridge: "weave", Flag: true}}} {
		require.NoError(t, s.Set(store.KeyExposures, want))
		got, recorded, err := load(s)
		require.NoError(t, err)
		require.True(t, recorded)
		require.Equal(t, want, got)
	}
}

// TestFreeExposures checks that the host's former addresses are freed, except those that it still has, and that an address stays
// allocated that a client is about to expose.
func TestFreeExposures(t *testing.T) {
	allocator := runAllocator(t)
	allocate := func(subnet string) netip.Prefix {
		addr, err := allocator.Allocate(t.Context(), overlayip.HostID, netip.MustParsePrefix(subnet))
		require.NoError(t, err)
		return addr
	}
	exposed := allocate("10.32.1.0/24")
	allocate("10.32.2.0/24") // removed since
	k := &Keeper{Pools: overlayip.Pools{V4: allocator}, Set: &Set{machine: machine.Real(), device: "none", list: []exposure{{Address: exposed}}}}
	former := k.Former()
	fresh := allocate("10.32.3.0/24")
	require.NoError(t, k.freeExposures(t.Context(), former))
	require.ElementsMatch(t, []netip.Prefix{exposed, fresh}, k.Pools.Addresses(overlayip.HostID))
}

// TestExposedHostReturns checks that a host that was off for long gets another address for one that a container on another host has got
// meanwhile, and keeps the others. So does one that was only cut off.
func TestExposedHostReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{})
		ctx, cancel := context.WithCancel(t.Context())
		var running errgroup.Group
		running.Go(func() error { return bus.Run(ctx) })
		synctest.Wait()
		names := []peer.Name{1 << 41, 1<<41 + 1, 1<<41 + 2}
		start := func(i int, uid peer.UID, store ipam.Store, adopt ...ipam.Holding) (a *ipam.Allocator, stop func()) {
			node := bus.Node(gossip.Member{Name: names[i], UID: uid})
			a, err := ipam.New(ipam.Config{
				Bus: node, Universe: netip.MustParsePrefix("10.32.0.0/16"), Bootstrap: ipam.Seed(names...), Store: store,
				ReclaimAfter: 10 * time.Minute, Adopt: adopt,
			})
			require.NoError(t, err)
			ctx, stop := context.WithCancel(ctx)
			running.Go(func() error { defer node.Crash(); return a.Run(ctx) })
			node.Start()
			return a, stop
		}
		other, _ := start(1, 1, new(ipam.MemStore))
		start(0, 1, new(ipam.MemStore))
		store := new(ipam.MemStore)
		first, stop := start(2, 1, store)
		lost, kept := netip.MustParsePrefix("10.32.200.1/16"), netip.MustParsePrefix("10.32.200.2/16")
		require.NoError(t, first.Claim(ctx, overlayip.HostID, lost))
		require.NoError(t, first.Claim(ctx, overlayip.HostID, kept))
		time.Sleep(time.Minute)
		stop()
		time.Sleep(20 * time.Minute)
		require.NoError(t, other.Claim(ctx, "container", lost))

		k := &Keeper{Log: slog.New(slog.DiscardHandler)}
		k.Pools.V4, _ = start(2, 2, store, ipam.Holding{Owner: overlayip.HostID, Addr: lost}, ipam.Holding{Owner: overlayip.HostID, Addr: kept})
		var saved []exposure
		save := func(list []exposure) error { saved = list; return nil }
		routing := Routing{Expose: func(hostnet.Exposure) error { return nil }, Underlay: func(context.Context, []netip.Prefix) []netip.Addr { return nil }}
		k.Set = &Set{routing: routing, machine: machine.Real(), device: "none", list: []exposure{{Address: kept}}, save: save}
		require.NoError(t, k.replaceLost(ctx))
		require.Empty(t, saved)
		k.Set.list = []exposure{{Address: lost, Routed: true}}
		require.NoError(t, k.replaceLost(ctx))
		require.Len(t, saved, 1)
		require.Equal(t, exposure{Address: k.Pools.Addresses(overlayip.HostID)[0], Routed: true}, saved[0])
		require.NotEqual(t, lost, saved[0].Address)

		var err error
		k.Self = names[2]
		k.Names, err = dns.New(dns.Config{Bus: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: names[2], UID: 2}), Domain: "weave.local."})
		require.NoError(t, err)
		running.Go(func() error { return k.Names.Run(ctx) })
		require.NoError(t, k.Names.Register("host.weave.local.", overlayip.HostID, kept.Addr()))

		bus.Partition(names[:2], names[2:])
		k.Set.list, saved = []exposure{{Address: kept}}, nil
		running.Go(func() error { return k.Run(ctx, nil) })
		time.Sleep(20 * time.Minute)
		require.NoError(t, other.Claim(ctx, "container", kept))
		bus.Heal()
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		require.Len(t, saved, 1)
		require.NotEqual(t, kept, saved[0].Address)
		named, _ := k.Names.Lookup("host.weave.local.")
		require.Equal(t, []netip.Addr{saved[0].Address.Addr()}, named)
		cancel()
		require.NoError(t, running.Wait())
	})
}

// runAllocator runs an allocator for the range 10.32.0.0/16 until the test ends.
func runAllocator(t *testing.T) *ipam.Allocator {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: netip.MustParsePrefix("10.32.0.0/16"), Bootstrap: ipam.Seed(1), Store: new(ipam.MemStore)})
	require.NoError(t, err)
	ended := make(chan error)
	go func() { ended <- allocator.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-ended) })
	return allocator
}
