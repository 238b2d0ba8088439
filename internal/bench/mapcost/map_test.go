//go:build linux

package mapcost

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/bench/stats"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// secret is the password of the mesh and the AES-256 key of memberlist.
const secret = "0123456789abcdef0123456789abcdef"

var sizes = []int{10_000, 100_000}

type item struct {
	key   string
	value []byte
}

// itemsOf returns the same items in every run. The keys are not in order.
func itemsOf(size int) []item {
	random := rand.New(rand.NewPCG(1, 2))
	items := make([]item, size)
	for i, n := range random.Perm(size) {
		items[i].key = fmt.Sprintf("service/%d", n)
		items[i].value = fmt.Appendf(nil, "%016x%016x", random.Uint64(), random.Uint64())
	}
	return items
}

// measure reports the CPU time of an operation. It does not count the function that the operation returns.
func measure(b *testing.B, operation func() (cleanUp func())) {
	runtime.GC()

	var total time.Duration
	for b.Loop() {
		before := stats.CPUTime()
		cleanUp := operation()
		total += stats.CPUTime() - before
		cleanUp()
	}
	b.ReportMetric(total.Seconds()*1e6/float64(b.N), "cpu-µs/op")
}

type mapPeer struct {
	*gossip.Map
	addr string
	stop func()
}

// startMap starts a router with a map, and waits for its first synchronization.
func startMap(b *testing.B, targets ...string) mapPeer {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	router, err := mesh.New(mesh.Config{
		Name: peer.Name(0x020000000000 + rand.Uint64N(1<<32)), Listener: listener, Password: []byte(secret), Targets: targets,
	})
	require.NoError(b, err)
	m, err := gossip.NewMap(gossip.MapConfig{Bus: router, Channel: "bench"})
	require.NoError(b, err)

	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(b.Context())
	running.Go(func() { _ = router.Run(ctx) })
	running.Go(func() { _ = m.Run(ctx) })
	stop := func() {
		cancel()
		running.Wait()
	}

	require.NoError(b, m.WaitSync(ctx))
	return mapPeer{m, listener.Addr().String(), stop}
}

// startSource starts a peer that has the items, and no longer holds back its writes.
func startSource(b *testing.B, items []item) mapPeer {
	source := startMap(b)
	b.Cleanup(source.stop)
	startMap(b, source.addr).stop()

	for _, it := range items {
		require.NoError(b, source.Set(it.key, it.value))
	}
	return source
}

// BenchmarkFirstSync starts a peer that joins another peer and fetches its state.
func BenchmarkFirstSync(b *testing.B) {
	for _, size := range sizes {
		b.Run(fmt.Sprint("mesh/", size), func(b *testing.B) {
			source := startSource(b, itemsOf(size))
			measure(b, func() func() {
				joiner := startMap(b, source.addr)
				require.Equal(b, size, joiner.Status().Keys)
				return joiner.stop
			})
		})

		b.Run(fmt.Sprint("memberlist/", size), func(b *testing.B) { benchmarkPushPull(b, size, true) })
		b.Run(fmt.Sprint("memberlist-uncompressed/", size), func(b *testing.B) { benchmarkPushPull(b, size, false) })
	}
}

// BenchmarkSetAndFlush replaces a value, and waits for a confirmation by one of two other peers.
func BenchmarkSetAndFlush(b *testing.B) {
	for _, size := range sizes {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			items := itemsOf(size)
			source := startSource(b, items)
			for range 2 {
				b.Cleanup(startMap(b, source.addr).stop)
			}

			measure(b, func() func() {
				require.NoError(b, source.Set(items[rand.IntN(size)].key, []byte("new")))
				require.NoError(b, source.Flush(b.Context()))
				return func() {}
			})
		})
	}
}
