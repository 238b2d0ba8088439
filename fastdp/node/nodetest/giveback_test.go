package nodetest_test

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// createAndJoin creates a network, and attaches a workload with the same name on host b.
func (c *cluster) createAndJoin(name string) netip.Prefix {
	created, err := c.nodes["a"].Parts().Networks.Create(c.t.Context(), network.Network{Name: name})
	require.NoError(c.t, err)
	c.attach("b", node.Request{ID: name, Network: name})
	time.Sleep(10 * time.Second) // for the spare addresses
	return created.Subnet
}

// ownedIn returns how many addresses of a subnet each host owns, according to the given host.
func (c *cluster) ownedIn(host string, subnet netip.Prefix) map[string]uint64 {
	owned := map[string]uint64{}
	for _, e := range c.nodes[host].Parts().IPAM.Status().Entries {
		if subnet.Contains(netip.MustParseAddr(e.Token)) {
			owned[e.Nickname] += e.Size
		}
	}
	return owned
}

// timeRestart restarts host b, and returns how long it took to stop.
func (c *cluster) timeRestart() time.Duration {
	began := time.Now()
	require.NoError(c.t, c.nodes["b"].Close())
	took := time.Since(began)

	c.join("b")
	time.Sleep(time.Minute)
	return took
}

func TestCloseGivesBackOnlyNetworksWithoutWorkloads(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		busy := c.createAndJoin("busy")
		usual := c.timeRestart()

		idle := c.createAndJoin("idle")
		require.NoError(t, c.nodes["b"].Unplug(t.Context(), "idle"))
		before := c.ownedIn("a", busy)

		began := time.Now()
		require.NoError(t, c.nodes["b"].Close())
		require.LessOrEqual(t, time.Since(began), usual, "the restart has become slower")

		time.Sleep(time.Second)
		require.Equal(t, before, c.ownedIn("a", busy))
		require.EqualValues(t, 4, c.ownedIn("a", idle)["b"])
	})
}

func TestCloseGivesNothingToHostsThatStop(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		shop := c.createAndJoin("shop")
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "shop"))
		before, began := c.ownedIn("a", shop), time.Now()

		var closing sync.WaitGroup
		for _, n := range c.nodes {
			closing.Go(func() { _ = n.Close() }) // the next Join shows any damage
		}
		closing.Wait()
		require.Less(t, time.Since(began), time.Second)

		for host := range c.nodes {
			c.join(host)
		}
		time.Sleep(time.Minute)
		require.Equal(t, before, c.ownedIn("a", shop))
	})
}
