package mesh_test

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

func TestRemoteAddrsMatchesTheStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 6

		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		network := meshtest.NewNetwork(time.Millisecond)
		var last *mesh.Router
		for i := range byte(size) {
			addr := netip.AddrFrom4([4]byte{10, 0, 0, i + 1})
			r, err := mesh.New(mesh.Config{
				Name: peer.Name(i + 1), Password: []byte("old"), Targets: []string{"10.0.0.1"},
				Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Network: network.Host(addr),
			})
			require.NoError(t, err)
			running.Go(func() { _ = r.Run(ctx) })
			last = r
		}
		time.Sleep(time.Minute)
		synctest.Wait()

		var want, got []string
		for _, p := range last.Status().Peers {
			for _, c := range p.Connections {
				want = append(want, c.Address)
			}
		}
		for addr := range last.RemoteAddrs() {
			got = append(got, addr.String())
		}
		require.Len(t, got, size*(size-1))
		require.Equal(t, want, got)

		allocations := testing.AllocsPerRun(10, func() {
			for range last.RemoteAddrs() {
			}
		})
		require.Less(t, allocations, float64(len(got)), "no address is formatted")
	})
}
