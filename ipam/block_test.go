package ipam_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// The peer name is part of each address, so a peer allocates without asking any other peer.
func ExampleBlockAllocator() {
	bus := gossiptest.New(gossiptest.Config{})
	a, err := ipam.NewBlockAllocator(ipam.BlockConfig{
		Bus:   bus.Node(gossip.Member{Name: peer.MustParse("0a:1b:2c:3d:4e:5f")}),
		Range: netip.MustParsePrefix("fd12:3456:789a::/48"),
		Store: new(ipam.MemStore),
	})
	if err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- a.Run(ctx) }()

	for _, owner := range []string{"web", "db", "web"} {
		addr, err := a.Allocate(ctx, owner, netip.Prefix{})
		fmt.Println(owner, addr, ipam.BlockOwner(addr.Addr()), err)
	}
	cancel()
	<-done
	// Output:
	// web fd12:3456:789a:0:a1b:2c3d:4e5f:1/64 0a:1b:2c:3d:4e:5f <nil>
	// db fd12:3456:789a:0:a1b:2c3d:4e5f:2/64 0a:1b:2c:3d:4e:5f <nil>
	// web fd12:3456:789a:0:a1b:2c3d:4e5f:1/64 0a:1b:2c:3d:4e:5f <nil>
}

var blockRange = netip.MustParsePrefix("fd00:1::/48")

// blockCluster runs a block allocator for each configuration, on peers named 1, 2 and so on. A
// configuration without a range gets an IPv4 allocator that founds a ring by itself.
func blockCluster(t *testing.T, configs ...ipam.BlockConfig) (bus *gossiptest.Bus, list []*ipam.BlockAllocator) {
	bus = gossiptest.New(gossiptest.Config{})
	var parts []func(context.Context) error
	for i, c := range configs {
		var err error
		c.Bus = bus.Node(gossip.Member{Name: peer.Name(i + 1), UID: peer.UID(i + 1)})
		if c.Store == nil {
			c.Store = new(ipam.MemStore)
		}
		if !c.Range.IsValid() {
			c.IPv4, err = ipam.New(ipam.Config{Bus: c.Bus, Universe: netip.MustParsePrefix("10.32.0.0/12"), Bootstrap: ipam.Consensus(1), Store: new(ipam.MemStore)})
			require.NoError(t, err)
			parts = append(parts, c.IPv4.Run)
		}
		a, err := ipam.NewBlockAllocator(c)
		require.NoError(t, err)
		list, parts = append(list, a), append(parts, a.Run)
	}
	var running sync.WaitGroup
	for _, run := range append(parts, bus.Run) {
		running.Go(func() { _ = run(t.Context()) })
	}
	t.Cleanup(running.Wait)
	time.Sleep(time.Minute)
	return bus, list
}

func allocate6(t *testing.T, a *ipam.BlockAllocator, owner string) netip.Prefix {
	t.Helper()
	addr, err := a.Allocate(t.Context(), owner, netip.Prefix{})
	require.NoError(t, err)
	return addr
}

func TestBlockClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), ipam.BlockConfig{Range: blockRange}
		bus, list := blockCluster(t, c, c, ipam.BlockConfig{Range: netip.MustParsePrefix("fd00:2::/64")})
		a, b := list[0], list[1]
		require.Equal(t, map[peer.Name]netip.Prefix{2: blockRange, 3: netip.MustParsePrefix("fd00:2::/64")}, a.Status().Peers)
		fixed, inBlockOfB := netip.MustParsePrefix("fd00:1::80/64"), netip.MustParsePrefix("fd00:1::2:1/64")
		require.ErrorIs(t, a.Claim(ctx, "x", inBlockOfB), ipam.ErrConflict)
		require.NoError(t, a.Claim(ctx, "web", fixed))
		require.ErrorIs(t, a.Claim(ctx, "other", fixed), ipam.ErrConflict)
		time.Sleep(time.Second)
		require.ErrorIs(t, b.Claim(ctx, "web", fixed), ipam.ErrConflict)

		bus.Partition([]peer.Name{1}, []peer.Name{2, 3})
		time.Sleep(time.Minute)
		require.NoError(t, b.Claim(ctx, "copy", fixed))
		require.NoError(t, a.Claim(ctx, "x", inBlockOfB))
		bus.Heal()
		time.Sleep(time.Minute)
		require.Equal(t, []ipam.BlockDuplicate{{Holding: ipam.Holding{Owner: "copy", Addr: fixed}, Peer: 1}}, b.Status().Duplicates)
		require.Len(t, a.Status().Duplicates, 2)
		require.Equal(t, "fd00:1::2:2/64", allocate6(t, b, "new").String(), "it skips the address that the other peer uses")

		lost, err := b.Verify(ctx, "copy")
		require.NoError(t, err)
		require.Equal(t, []netip.Prefix{fixed}, lost)
		require.NoError(t, a.FreeAll(ctx, "x"))
		time.Sleep(time.Second)
		require.Empty(t, a.Status().Duplicates)
	})
}

// TestBlockRangeInPartitions lets both sides of a partition found a ring, and so derive a range.
func TestBlockRangeInPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, list := blockCluster(t, ipam.BlockConfig{}, ipam.BlockConfig{})
		a, b := list[0], list[1]
		require.False(t, a.Status().Range.IsValid())
		bus.Partition([]peer.Name{1}, []peer.Name{2})
		time.Sleep(time.Minute)
		require.NotEqual(t, allocate6(t, a, "web").Masked(), allocate6(t, b, "web").Masked())
		bus.Heal()
		time.Sleep(5 * time.Minute)
		all := a.Status().Range
		require.Equal(t, all, b.Status().Range)
		require.Equal(t, all, a.Status().Peers[2])
		require.Equal(t, all, b.Status().Peers[1])
		require.Len(t, append(a.Status().Outdated, b.Status().Outdated...), 1)
		for _, x := range list {
			_, err := x.Verify(t.Context(), "web")
			require.NoError(t, err)
			require.True(t, all.Contains(allocate6(t, x, "web").Addr()))
			require.Empty(t, x.Status().Outdated)
		}
	})
}

func TestBlockStore(t *testing.T) {
	ctx, store := t.Context(), new(ipam.MemStore)
	open := func(name peer.Name, adopt ...ipam.Holding) *ipam.BlockAllocator {
		bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: name})
		a, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus, Range: blockRange, Store: store, Adopt: adopt})
		require.NoError(t, err)
		return a
	}
	first := allocate6(t, open(1), "web")
	a := open(1)
	store.Fail(errors.New("disk full"))
	_, err := a.Allocate(ctx, "db", netip.Prefix{})
	require.ErrorIs(t, err, ipam.ErrStore)
	store.Fail(nil)
	require.Equal(t, []ipam.Owned{{Owner: "web", Addrs: []netip.Prefix{first}}}, a.Owners())
	require.ErrorIs(t, a.Free(ctx, "db", first.Addr()), ipam.ErrNotOwned)
	for subnet, want := range map[string]error{"fd00:1::/80": ipam.ErrInvalidSubnet, "10.0.0.0/8": ipam.ErrInvalidSubnet, "fd00:2::/64": ipam.ErrOutOfRange} {
		_, err := a.Allocate(ctx, "db", netip.MustParsePrefix(subnet))
		require.ErrorIs(t, err, want, subnet)
	}

	require.Empty(t, open(2).Owners(), "a clone with a new name must not use the addresses of the original")
	require.Equal(t, "fd00:1::2:1/64", allocate6(t, open(2, ipam.Holding{Owner: "web", Addr: first}), "web").String())
}
