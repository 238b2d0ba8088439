package mesh

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

func TestPing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(20 * time.Millisecond)
		var rs []*running
		for i, target := range []int{1, 1, 2, 1} {
			c := inMemory(network, i+1, target)
			c.NoDiscovery, c.NoDeltas = true, i == 3
			rs = append(rs, start(t, c))
		}
		time.Sleep(5 * time.Second)
		r := rs[0]

		var pinging sync.WaitGroup
		for range 3 { // these overlap with each other and with a heartbeat
			pinging.Go(func() {
				rtt, err := r.Ping(t.Context(), name(2))
				assert.NoError(t, err)
				assert.Equal(t, 40*time.Millisecond, rtt)
			})
			time.Sleep(5 * time.Millisecond)
			r.view.Load().neighbours[name(2)].SendHeartbeat()
		}
		pinging.Wait()

		ping := func(ctx context.Context, i int) error {
			_, err := r.Ping(ctx, name(i))
			return err
		}
		require.ErrorIs(t, ping(t.Context(), 3), gossip.ErrUnreachable)
		require.ErrorIs(t, ping(t.Context(), 4), errors.ErrUnsupported)
		network.Cut(host(1), host(2))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, ping(ctx, 2), context.DeadlineExceeded)
		require.ErrorIs(t, ping(t.Context(), 2), gossip.ErrUnreachable, "the connection times out")
		r.stop()
		require.ErrorIs(t, ping(t.Context(), 2), ErrClosed)
	})
}
