package ipam_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// hookedStore calls a function during each commit.
type hookedStore struct {
	ipam.MemStore
	during func()
}

func (s *hookedStore) Commit(c ipam.Change) error {
	s.during()
	return s.MemStore.Commit(c)
}

// A peer lists its addresses when another peer creates or removes a network, so the list must not wait for the disk.
func TestBlockReadersDoNotWaitForCommit(t *testing.T) {
	store := &hookedStore{during: func() {}}
	a, err := ipam.NewBlockAllocator(ipam.BlockConfig{
		Bus: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1}), Range: netip.MustParsePrefix("fd00:1::/48"), Store: store,
	})
	require.NoError(t, err)
	store.during = func() {
		require.Empty(t, a.Owners())
		require.Zero(t, a.Status().Active)
	}
	_, err = a.Allocate(t.Context(), "web", netip.Prefix{})
	require.NoError(t, err)
	require.Len(t, a.Owners(), 1)
}
