package gossip_test

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

// BenchmarkMapGrowth runs operations on one key, and the periodic work, among 10,000 and 100,000 keys.
func BenchmarkMapGrowth(b *testing.B) {
	for _, size := range []int{10_000, 100_000} {
		bus := &silentBus{self: 1}
		m, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: "kv", TombstoneTTL: time.Nanosecond})
		require.NoError(b, err)
		for i := range size {
			require.NoError(b, m.Set(strconv.Itoa(i), nil, gossip.WithTTL(time.Hour)))
		}

		run := func(operation string, f func(key string)) {
			b.Run(fmt.Sprint(operation, "/", size), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					f(strconv.Itoa(rand.IntN(size)))
				}
			})
		}

		run("get", func(key string) { m.Get(key) })
		run("delete-expire-set", func(key string) {
			_ = m.Delete(key)
			m.Get(key)
			_ = m.Set(key, nil)
		})
		run("idle-round", func(string) { bus.receiver.State().Encode() })
		run("join-leave", func(string) {
			bus.receiver.(gossip.JoinReceiver).OnPeerJoined(2)
			bus.receiver.OnPeerGone(2)
		})
		run("watch", func(key string) {
			ctx, cancel := context.WithCancel(b.Context())
			defer cancel()

			_ = m.Set(key+"/", nil)
			next, stop := iter.Pull(m.WatchPrefix(ctx, key+"/"))
			defer stop()
			next()
			_ = m.Delete(key + "/")
			next()
		})
	}
}
