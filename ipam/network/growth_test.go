package network_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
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
