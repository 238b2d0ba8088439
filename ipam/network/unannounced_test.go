package network_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// outlastPartition has the first host create a network after a network that it does not know, heals the
// partition, and checks that the network survives.
func (c *cluster) outlastPartition(unknown network.Network) {
	c.t.Helper()
	time.Sleep(2 * time.Minute)
	require.Empty(c.t, c.hosts[0].List())
	later := c.hosts[0].create(c.t, "later")
	time.Sleep(settle)
	c.bus.Heal()
	c.requireNetworks(unknown, later)
}

// Most hosts grant the hold, but the oldest hosts are on the other side of a partition that nobody has noticed yet.
func TestNetworkOfHostsWithoutVotesSurvives(t *testing.T) {
	simulate(t, "10.32.0.0/12", 7, 0, func(t *testing.T, c *cluster) {
		c.bus.Partition([]peer.Name{1, 2, 3}, []peer.Name{4, 5, 6, 7})
		shop, err := c.hosts[6].Create(t.Context(), network.Network{Name: "shop", Subnet: prefix("10.47.0.0/24")})
		require.NoError(t, err)
		c.outlastPartition(shop)
	})
}

// The majority grants the hold, and the partition begins before the network is announced. The fifth host has just
// crashed, so it knows nothing about the hold, and the creation waits for it.
func TestNetworkOfCutOffCoordinatorSurvives(t *testing.T) {
	simulate(t, "10.32.0.0/12", 5, 0, func(t *testing.T, c *cluster) {
		coordinator, crashed := c.hosts[0], c.hosts[4]
		crashed.stop()
		time.AfterFunc(time.Second, func() { c.bus.Partition([]peer.Name{1}, []peer.Name{2, 3, 4, 5}) })
		shop, err := coordinator.Create(t.Context(), network.Network{Name: "shop", Subnet: prefix("10.32.1.0/24")})
		require.NoError(t, err)
		time.Sleep(time.Minute)
		c.start(crashed, true)
		for _, h := range c.hosts[1:4] {
			c.editState(h, func(map[string]any) {})
		}
		c.hosts = append(c.hosts[1:], coordinator)
		c.outlastPartition(shop)
	})
}
