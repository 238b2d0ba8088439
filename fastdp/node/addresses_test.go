package node

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// TestExposedLocal checks that pods of this host see the addresses of clients outside the cluster, also those that Weave Net has attached.
func TestExposedLocal(t *testing.T) {
	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, UID: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: netip.MustParsePrefix("10.32.0.0/16"), Bootstrap: ipam.Seed(1), Store: new(ipam.MemStore)})
	require.NoError(t, err)
	ended := make(chan error)
	go func() { ended <- allocator.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-ended) })
	var attached []workload.Record
	var want []netip.Addr
	for _, id := range []string{"seen", "of Weave Net", overlayip.HostID} {
		addr, err := allocator.Allocate(t.Context(), id, netip.Prefix{})
		require.NoError(t, err)
		if id != overlayip.HostID {
			want = append(want, addr.Addr())
		}
		if id == "seen" {
			attached = append(attached, workload.Record{ID: id, Identity: workload.Identity{Addresses: []netip.Prefix{addr}}})
		}
	}
	require.Equal(t, want, localAddresses(attached, overlayip.Pools{V4: allocator}))
}
