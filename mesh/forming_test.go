package mesh

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// A peer joins a large mesh and receives the entry of an unreachable peer. While another entry is missing,
// that entry may be the link to it. Otherwise the peer has departed, and keeping it would spread it again.
func TestRemovalWaitsOnlyForMissingEntries(t *testing.T) {
	for _, missing := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			r := start(t, inMemory(n, 1))
			defer r.stop()
			synctest.Wait()
			hub, unreachable := name(2), name(3)
			lists := map[peer.Name][]peer.Name{hub: {name(1)}, unreachable: {hub}}
			for i := range 300 {
				lists[hub], lists[name(10+i)] = append(lists[hub], name(10+i)), []peer.Name{hub}
			}
			if missing {
				delete(lists, name(10))
			}
			c := join(t, n, hub, 1)
			defer c.Close()
			c.sendTopology(t, lists)

			time.Sleep(3 * time.Second)
			_, kept := r.Member(unreachable)
			require.Equal(t, missing, kept)
			time.Sleep(12 * time.Second)
			_, kept = r.Member(unreachable)
			require.False(t, kept)
			require.Len(t, r.Members(), 302)
		})
	}
}
