package network_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
)

func TestServicesStayInOwnRanges(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		shop := c.hosts[0].create(t, "shop")
		time.Sleep(5 * time.Second)
		tokens, touched := len(c.hosts[0].addrs.Status().Entries), map[netip.Prefix]bool{}
		for i := range 60 {
			h := c.hosts[i%3]
			touched[netip.PrefixFrom(h.runJob(t, fmt.Sprint("s", i), c.universe), 24).Masked()] = true
			h.runJob(t, fmt.Sprint("s", i), shop.Subnet)
		}
		require.Len(t, c.hosts[0].addrs.Status().Entries, tokens)
		require.Len(t, touched, 3)
	})
}

// Each job has a network with a service. A few subnets take turns, because a subnet is reported as unused
// only after some seconds.
func TestRingDoesNotGrowWithJobs(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		for i := range 60 {
			h := c.hosts[i%2]
			h.runJob(t, fmt.Sprint("s", i), h.create(t, "job").Subnet)
			require.NoError(t, h.Remove(t.Context(), "job"))
			time.Sleep(100 * time.Millisecond)
		}
		require.Less(t, len(c.hosts[0].addrs.Status().Entries), 30)
	})
}

// Each host in turn creates a network. It gets the subnet of the previous network, although that lies in the
// ranges of another host.
func TestVacatedSubnetsComeFirst(t *testing.T) {
	simulate(t, "10.32.0.0/12", 4, 0, func(t *testing.T, c *cluster) {
		chosen, err := c.hosts[0].Create(t.Context(), network.Network{Name: "own", Subnet: prefix("10.32.1.0/24")})
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		require.NoError(t, c.hosts[0].Remove(t.Context(), "own"))
		subnets := map[netip.Prefix]bool{}
		for _, h := range c.hosts {
			time.Sleep(10 * time.Second)
			subnets[h.create(t, "job").Subnet] = true
			time.Sleep(10 * time.Second)
			require.NoError(t, h.Remove(t.Context(), "job"))
		}
		require.Len(t, subnets, 1)
		require.NotContains(t, subnets, chosen.Subnet, "the user may want that subnet again")
	})
}

// The requester's own ranges are the usual place for a new network.
func TestNewNetworkAvoidsSickRequester(t *testing.T) {
	withSickDisk(t, func(t *testing.T, c *cluster, breakDisk func()) {
		breakDisk()
		_, err := c.hosts[1].allocate(t, "db", c.hosts[0].create(t, "shop").Subnet)
		require.NoError(t, err)
	})
}
