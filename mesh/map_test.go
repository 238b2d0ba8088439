package mesh

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

// TestMapThroughRelay sends a map that is larger than any message through a peer that has not joined
// the map's channel.
func TestMapThroughRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		join := func(i int) (m *gossip.Map, r *running) {
			c := inMemory(n, i, 1)
			c.NoDiscovery = true
			r = start(t, c, func(r *Router) {
				var err error
				m, err = gossip.NewMap(gossip.MapConfig{Bus: r, Channel: "kv"})
				require.NoError(t, err)
			})
			go func() { _ = m.Run(t.Context()) }()
			return m, r
		}
		start(t, inMemory(n, 1))
		a, writer := join(2)
		for i := range 120 {
			require.NoError(t, a.Set(strconv.Itoa(i), make([]byte, 100<<10)))
		}
		time.Sleep(5 * time.Second)
		b, reader := join(3)
		time.Sleep(6 * time.Second)
		require.Len(t, reader.Status().Connections, 1)
		require.Equal(t, 120, b.Status().Keys)

		require.NoError(t, a.Set("tied", nil, gossip.WhileMember()))
		time.Sleep(100 * time.Millisecond)
		require.Equal(t, 121, b.Status().Keys)
		writer.stop()
		time.Sleep(10 * time.Second)
		require.Equal(t, 120, b.Status().Keys)
	})
}

func TestOversizedStateIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		join := func(c Config) (s *gossip.State[gossip.Set], r *running) {
			r = start(t, c, func(r *Router) {
				var err error
				s, err = gossip.NewState(r, "big", nil, gossip.DecodeSet, nil)
				require.NoError(t, err)
			})
			return s, r
		}
		a, first := join(inMemory(n, 1))
		require.NoError(t, a.Err())
		a.Change(func(gossip.Set) gossip.Set { return gossip.Set{strings.Repeat("x", gossip.MaxMessage)} })
		require.ErrorIs(t, a.Err(), gossip.ErrTooLarge)

		b, second := join(inMemory(n, 2, 1))
		time.Sleep(5 * time.Second)
		require.ErrorIs(t, b.Err(), gossip.ErrTooLarge)
		for _, r := range []*running{first, second} {
			var faults string
			for _, c := range r.Status().Channels {
				faults += c.LastFault
			}
			require.Contains(t, faults, "limit "+strconv.Itoa(gossip.MaxMessage))
		}
		first.stop()
		time.Sleep(10 * time.Second)
		require.NoError(t, b.Err())
	})
}
