package mesh

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

// A stream, a new dial and a broadcast from peer 1 to peer 2 all get around silent connections within the
// failure timeout. The meshes have no data plane, and most of their connections carry no heartbeats.
func TestMessagesLeaveSilentConnections(t *testing.T) {
	type edges = [][2]int
	var full edges
	for a := 1; a <= 8; a++ {
		for b := a + 1; b <= 8; b++ {
			full = append(full, [2]int{a, b})
		}
	}
	square := edges{{1, 3}, {1, 4}, {2, 3}, {2, 4}}
	for title, c := range map[string]struct {
		size       int
		edges, cut edges
		older      int // speaks only Weave Net's protocol
	}{
		"full mesh":       {8, full, edges{{1, 2}}, 0},
		"frozen relay":    {4, square, edges{{1, 3}, {2, 3}}, 0},
		"second hop":      {4, square, edges{{2, 3}}, 0},
		"ring":            {6, edges{{1, 2}, {2, 3}, {3, 4}, {4, 5}, {5, 6}, {1, 6}}, edges{{1, 2}}, 0},
		"Weave Net relay": {3, edges{{1, 2}, {1, 3}, {2, 3}}, edges{{1, 2}}, 3},
	} {
		t.Run(title, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := meshtest.NewNetwork(time.Millisecond)
				routers, maps := map[int]*Router{}, map[int]*gossip.Map{}
				for i := c.size; i >= 1; i-- {
					cfg := inMemory(network, i)
					cfg.NoDiscovery, cfg.NoDeltas = true, i == c.older
					for _, e := range c.edges {
						if e[0] == i {
							cfg.Targets = append(cfg.Targets, host(e[1]).String())
						}
					}
					var err error
					routers[i], err = New(cfg)
					require.NoError(t, err)
					maps[i], err = gossip.NewMap(gossip.MapConfig{Bus: routers[i], Channel: "map"})
					require.NoError(t, err)
					for _, run := range []func(context.Context) error{routers[i].Run, maps[i].Run} {
						go func() { _ = run(t.Context()) }()
					}
					synctest.Wait()
				}
				listener, err := routers[2].Listen("s")
				require.NoError(t, err)
				time.Sleep(10 * time.Second)
				client, err := routers[1].Dial(t.Context(), name(2), "s")
				require.NoError(t, err)
				server, err := listener.Accept()
				require.NoError(t, err)
				time.Sleep(3 * time.Second)

				for _, e := range c.cut {
					network.Cut(host(e[0]), host(e[1]))
				}
				start := time.Now()
				require.NoError(t, maps[1].Set("key", []byte("value")))
				_, err = client.Write([]byte{1})
				require.NoError(t, err)
				_, err = routers[1].Dial(t.Context(), name(2), "s")
				require.NoError(t, err)
				_, err = io.ReadFull(server, make([]byte, 1))
				require.NoError(t, err)
				require.Less(t, time.Since(start), defaultFailureTimeout)
				time.Sleep(defaultFailureTimeout - time.Since(start))
				_, arrived := maps[2].Get("key")
				require.True(t, arrived || c.older != 0, "broadcasts take a detour unless a Weave Net peer would disagree about the tree")
			})
		})
	}
}
