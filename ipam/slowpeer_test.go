package ipam

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// stuckSender cannot send to peers below live.
type stuckSender struct {
	gossip.Sender
	live  peer.Name
	tried map[peer.Name]bool
}

func (s *stuckSender) Unicast(ctx context.Context, to peer.Name, _ []byte) error {
	s.tried[to] = true
	if to < s.live {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

// TestStuckLinkDelaysNoCollection: however many peers are behind a stuck link, all are asked for their rings before a
// takeover stops waiting, and the silent ones are logged.
func TestStuckLinkDelaysNoCollection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
		s := &stuckSender{live: maxQueries, tried: make(map[peer.Name]bool)}
		a := &Allocator{sender: s, codec: new(wire.Gob), now: time.Now, core: c}
		a.published.Store(c.snapshot(nil))
		var all []peer.Name
		for i := range peer.Name(maxQueries) {
			all = append(all, i+1)
		}
		begun := time.Now()
		done := c.takeover.collectRings(all, begun).done
		a.send(t.Context(), c.takeOut())
		require.Less(t, time.Since(begun), collectFor)
		require.Len(t, s.tried, maxQueries)
		require.Equal(t, map[peer.Name]struct{}{maxQueries: {}}, c.takeover.collection.missing)
		require.Len(t, c.takeover.collection.silent, maxQueries-1)
		require.NoError(t, c.receive(maxQueries, wire.State{Ring: c.ring, CopyOf: maxQueries}, time.Now()))
		<-done
	})
}
