package targets

import (
	"context"
	"encoding/json"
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
	"github.com/overweave/overweave/mesh/record"
)

// bookOnly is a record.Store that keeps only the address book of peer 1.
type bookOnly struct{ *List }

func (s bookOnly) Load(key record.Key) ([]byte, error) {
	if key != record.AddressBook {
		return nil, nil
	}
	return s.LoadAddressBook(1)
}

func (s bookOnly) Save(key record.Key, data []byte) error {
	if key != record.AddressBook {
		return nil
	}
	return s.SaveAddressBook(data)
}

// A host whose target is gone boots into this version with the record of release 0.8.
func TestRecordOfRelease08(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()
		require.NoError(t, s.Set(store.KeyFormerPeers, json.RawMessage(`{"Targets":["192.0.2.9"],"Addresses":["192.0.2.2:6783"]}`)))
		require.True(t, HasFormerPeers(s))

		network := meshtest.NewNetwork(time.Millisecond)
		newRouter := func(number byte, records record.Store, targets ...string) *mesh.Router {
			addr := netip.AddrFrom4([4]byte{192, 0, 2, number})
			r, err := mesh.New(mesh.Config{
				Name: peer.Name(number), Network: network.Host(addr), Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Targets: targets,
				Store: records,
			})
			require.NoError(t, err)
			return r
		}

		list := Open(s, []string{"192.0.2.9"}, false, "")
		list.Router = newRouter(1, bookOnly{list}, list.Current()...)
		neighbour := newRouter(2, nil)

		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = neighbour.Run(ctx) })
		running.Go(func() { _ = list.Router.Run(ctx) })
		defer running.Wait()
		defer stop()

		time.Sleep(time.Minute)
		require.Len(t, list.Router.Peers(), 2)

		var last bookRecord
		require.True(t, s.Get(store.KeyFormerPeers, &last))
		require.Contains(t, string(last.Book), peer.Name(2).String())
		require.Equal(t, []string{"192.0.2.9"}, last.Targets)
		require.Empty(t, last.Addresses)
		require.True(t, HasFormerPeers(s))

		// A new launch forgets the peers.
		require.NoError(t, Open(s, nil, false, "another launch").Save())
		require.False(t, HasFormerPeers(s))
	})
}
