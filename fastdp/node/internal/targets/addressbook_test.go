package targets

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// A host whose target is gone boots into this version with the record of release 0.8.
func TestRecordOfRelease08(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()
		require.NoError(t, s.Set(store.KeyFormerPeers, json.RawMessage(`{"Targets":["192.0.2.9"],"Addresses":["192.0.2.2:6783"]}`)))
		require.True(t, HasFormerPeers(s))

		network := meshtest.NewNetwork(time.Millisecond)
		newRouter := func(number byte, targets ...string) *mesh.Router {
			addr := netip.AddrFrom4([4]byte{192, 0, 2, number})
			r, err := mesh.New(mesh.Config{
				Name: peer.Name(number), Network: network.Host(addr), Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Targets: targets,
			})
			require.NoError(t, err)
			return r
		}

		list, err := Open(s, []string{"192.0.2.9"}, false, "")
		require.NoError(t, err)
		list.Router = newRouter(1, list.Current()...)
		require.NoError(t, list.RestoreAddressBook())
		neighbour := newRouter(2)

		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = neighbour.Run(ctx) })
		running.Go(func() { _ = list.Router.Run(ctx) })
		running.Go(func() { _ = list.KeepAddressBook(ctx, slog.New(slog.DiscardHandler)) })
		defer running.Wait()
		defer stop()

		time.Sleep(time.Minute)
		require.Len(t, list.Router.Peers(), 2)

		var record bookRecord
		require.True(t, s.Get(store.KeyFormerPeers, &record))
		require.Contains(t, string(record.Book), peer.Name(2).String())
		require.Equal(t, []string{"192.0.2.9"}, record.Targets)
		require.Empty(t, record.Addresses)
		require.True(t, HasFormerPeers(s))

		// A new launch forgets the peers.
		_, err = Open(s, nil, false, "another launch")
		require.NoError(t, err)
		require.False(t, HasFormerPeers(s))
	})
}
