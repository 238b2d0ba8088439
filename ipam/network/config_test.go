package network_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/record"
)

func TestStoredAddressesRequireStoredNetworks(t *testing.T) {
	store, err := ipam.OpenStore(filepath.Join(t.TempDir(), "ipam.db"))
	require.NoError(t, err)
	defer store.Close()

	bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1})
	allocator, err := ipam.New(ipam.Config{Bus: bus, Universe: prefix("10.32.0.0/12"), Store: store})
	require.NoError(t, err)
	defer allocator.Close()

	config := network.Config{Bus: bus, IPAM: allocator}
	_, err = network.New(config)
	require.ErrorContains(t, err, "Config.Store is required")

	config.Store = new(record.MemStore)
	registry, err := network.New(config)
	require.NoError(t, err)
	require.NoError(t, registry.Close())
}
