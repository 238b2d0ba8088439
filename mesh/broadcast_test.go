package mesh

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// The router is the hub of a star, in which peer 2 broadcasts. Peer 3 acts as if it had other routes.
func TestBroadcastDoesNotBounce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		start(t, inMemory(n, 1), func(r *Router) {
			_, err := r.Join("news", &echo{})
			require.NoError(t, err)
		})
		synctest.Wait()
		peers := map[int]*client{}
		for i := 2; i <= 4; i++ {
			peers[i] = join(t, n, name(i), 1)
			peers[i].sendTopology(t, map[peer.Name][]peer.Name{name(i): {name(1)}})
		}
		time.Sleep(2 * time.Second)
		forwardedTo := func(via int, payload string) (list []int) {
			peers[via].send(t, wire.EncodeMessage(wire.TagBroadcast, "news", name(2), 0, []byte(payload)))
			for i := 2; i <= 4; i++ {
				for _, msg := range peers[i].received(t) {
					if msg[0] == wire.TagBroadcast {
						list = append(list, i)
					}
				}
			}
			return list
		}
		require.Equal(t, []int{3, 4}, forwardedTo(2, "a"))
		require.Equal(t, []int{3, 4}, forwardedTo(2, "a"), "the source has repeated it")
		require.Equal(t, []int{4}, forwardedTo(3, "b"), "peer 3 has it already")
	})
}
