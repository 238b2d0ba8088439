package mesh

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
)

// A standby gateway takes over from a member that neither responds nor is restarting. An instance that has
// ended must therefore count as restarting for as long as it is listed.
func TestRestartingUntilMemberChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		watcher := start(t, inMemory(network, 1))
		synctest.Wait()
		first := start(t, inMemory(network, 2, 1))
		start(t, inMemory(network, 3, 1))
		time.Sleep(time.Minute)
		network.Cut(host(2), host(3)) // the third peer keeps advertising its connection
		first.stop()
		time.Sleep(2 * time.Millisecond)
		second := start(t, inMemory(network, 2, 1))
		for range 5000 {
			time.Sleep(time.Millisecond)
			synctest.Wait()
			if m, _ := watcher.Member(name(2)); m.UID == first.Self().UID {
				require.True(t, watcher.Restarting(name(2)))
			}
		}
		m, _ := watcher.Member(name(2))
		require.Equal(t, second.Self().UID, m.UID)
		require.False(t, watcher.Restarting(name(2)))
	})
}
