package ipam_test

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// family has the methods that both allocators share.
type family interface {
	Allocate(ctx context.Context, owner string, subnet netip.Prefix) (netip.Prefix, error)
	Claim(ctx context.Context, owner string, addr netip.Prefix) error
	Lookup(owner string, subnet netip.Prefix) []netip.Prefix
	Verify(ctx context.Context, owner string) ([]netip.Prefix, error)
	Free(ctx context.Context, owner string, addr netip.Addr) error
	FreeAll(ctx context.Context, owner string) error
}

// A recordingStore keeps the changes that it has committed.
type recordingStore struct {
	ipam.MemStore
	changes []ipam.Change
}

func (s *recordingStore) Commit(c ipam.Change) error {
	s.changes = append(s.changes, c)
	return s.MemStore.Commit(c)
}

// crowded makes allocators of each family that have n other owners. The IPv4 allocator also has n excluded
// addresses, and the IPv6 allocator has announced n addresses outside its block.
var crowded = map[string]func(tb testing.TB, store ipam.Store, n int) family{
	"ipv4": func(tb testing.TB, store ipam.Store, n int) family {
		a := running(tb, store)
		var excluded []netip.Prefix
		for i := range n {
			_, err := a.Allocate(tb.Context(), fmt.Sprint(i), netip.Prefix{})
			require.NoError(tb, err)
			excluded = append(excluded, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 40, byte(i / 100), byte(i % 100 * 2)}), 32))
		}
		a.Exclude(excluded)
		return a
	},
	"ipv6": func(tb testing.TB, store ipam.Store, n int) family {
		bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: name(1), UID: 1})
		a, err := ipam.NewBlockAllocator(ipam.BlockConfig{Bus: bus, Range: blockRange, Store: store})
		require.NoError(tb, err)
		for i := range n {
			_, err := a.Allocate(tb.Context(), fmt.Sprint(i), netip.Prefix{})
			require.NoError(tb, err)
			require.NoError(tb, a.Claim(tb.Context(), fmt.Sprint(i), netip.MustParsePrefix(fmt.Sprintf("fd00:1::%x/64", i+1))))
		}
		return a
	},
}

// useAddress makes each call for one owner. Four of the calls change something.
func useAddress(tb testing.TB, a family) {
	ctx := context.Background()
	p, err := a.Allocate(ctx, "job", netip.Prefix{})
	require.NoError(tb, err)
	_, err = a.Allocate(ctx, "job", netip.Prefix{})
	require.NoError(tb, err)
	require.NoError(tb, a.Claim(ctx, "job", p))
	require.Len(tb, a.Lookup("job", netip.Prefix{}), 1)
	_, err = a.Verify(ctx, "job")
	require.NoError(tb, err)
	require.NoError(tb, a.Free(ctx, "job", p.Addr()))
	require.NoError(tb, a.Claim(ctx, "job", p))
	require.NoError(tb, a.FreeAll(ctx, "job"))
	require.ErrorIs(tb, a.FreeAll(ctx, "job"), ipam.ErrNotOwned)
}

// A call that lists all allocations or all exclusions shows in the memory that it allocates.
func TestCostOfOneOwner(t *testing.T) {
	for kind, start := range crowded {
		inWorld(t, "10.32.0.0/12", gossiptest.Config{}, func(t *testing.T, w *world) {
			var memory []uint64
			for _, n := range []int{10, 1000} {
				store := new(recordingStore)
				a := start(t, store, n)
				w.pass(time.Minute)
				store.changes = nil
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				for range 50 {
					useAddress(t, a)
				}
				runtime.ReadMemStats(&after)
				memory = append(memory, after.TotalAlloc-before.TotalAlloc)
				require.Len(t, store.changes, 50*4, kind)
				for _, c := range store.changes {
					require.True(t, c.State == nil && len(c.Put)+len(c.Delete) == 1, "%s: %+v", kind, c)
				}
			}
			require.Less(t, memory[1], 2*memory[0], kind)
		})
	}
}

// Without a store, nothing needs the whole list of the recently freed addresses.
func TestCostOfOneOwnerAmongDelayedAddresses(t *testing.T) {
	for kind, start := range delaying {
		synctest.Test(t, func(t *testing.T) {
			var memory []uint64
			for _, n := range []int{300, 3000} {
				a := start(t, n)
				synctest.Wait()

				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				for range 500 {
					useAddress(t, a)
				}
				runtime.ReadMemStats(&after)
				memory = append(memory, after.TotalAlloc-before.TotalAlloc)
			}
			require.Less(t, memory[1], 2*memory[0], kind)
		})
	}
}

// delaying makes allocators of each family without a store, in which n addresses were freed recently.
var delaying = map[string]func(tb testing.TB, n int) family{
	"ipv4": func(tb testing.TB, n int) family {
		return useAddresses(tb, running(tb, ipam.NoStore(), func(c *ipam.Config) { c.ReuseAfter = time.Hour }), n)
	},
	"ipv6": func(tb testing.TB, n int) family {
		a, err := newReusingBlocks(1, ipam.NoStore(), time.Hour)
		require.NoError(tb, err)
		return useAddresses(tb, a, n)
	},
}

func useAddresses(tb testing.TB, a family, n int) family {
	for range n {
		useAddress(tb, a)
	}
	return a
}

func BenchmarkOneOwnerAmongDelayedAddresses(b *testing.B) {
	for kind, start := range delaying {
		b.Run(kind, func(b *testing.B) {
			a := start(b, 3000)
			b.ReportAllocs()
			for b.Loop() {
				useAddress(b, a)
			}
		})
	}
}

func BenchmarkOneOwner(b *testing.B) {
	for kind, start := range crowded {
		for _, n := range []int{10, 1000} {
			b.Run(fmt.Sprintf("%s/others=%d", kind, n), func(b *testing.B) {
				a := start(b, ipam.NoStore(), n)
				b.ReportAllocs()
				for b.Loop() {
					useAddress(b, a)
				}
			})
		}
	}
}

// bbolt never overwrites a page that is in use, so a second copy of the ring in the file shows that it was rewritten.
func TestHoldingDoesNotRewriteRing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ipam.db")
	store, err := ipam.OpenStore(path)
	require.NoError(t, err)
	defer store.Close()
	ring := bytes.Repeat([]byte("a token "), 4096)
	require.NoError(t, store.Commit(ipam.Change{State: ring}))
	require.NoError(t, store.Commit(ipam.Change{Put: []ipam.Holding{holding("job", "10.32.0.1/12")}}))
	file, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, 1, bytes.Count(file, ring))
}

// Filling a block takes minutes if each allocation searches it from the start.
func TestFullBlock(t *testing.T) {
	a := crowded["ipv6"](t, ipam.NoStore(), 0)
	for i := range 65535 {
		if _, err := a.Allocate(t.Context(), fmt.Sprint(i), netip.Prefix{}); err != nil {
			t.Fatal(i, err)
		}
	}
	_, err := a.Allocate(t.Context(), "job", netip.Prefix{})
	require.ErrorIs(t, err, ipam.ErrExhausted)
	freed := a.Lookup("70", netip.Prefix{})
	require.NoError(t, a.FreeAll(t.Context(), "70"))
	p, err := a.Allocate(t.Context(), "job", netip.Prefix{})
	require.NoError(t, err)
	require.Equal(t, freed, []netip.Prefix{p})
}
