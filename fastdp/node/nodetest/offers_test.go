package nodetest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

func TestOnlyAUserExposesAHost(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		job := c.attach("a", node.Request{ID: "job", Network: "shop", NoResolver: true})
		db := node.Request{ID: "db", Network: "shop"}
		resolver := c.attach("b", db).Resolver
		reaches := func(port uint16) bool {
			return !c.Decide(allow.Connection{Source: job.Addresses[0].Addr(), Destination: resolver, Protocol: allow.TCP, Port: port}).Denied
		}
		require.True(t, reaches(53))
		require.False(t, reaches(22))

		// The host must still be exposed after it has joined again for its workload.
		_, err = c.nodes["b"].ExposeNetwork(t.Context(), "shop")
		require.NoError(t, err)
		c.Host("b").Reboot()
		c.join("b")
		synctest.Sleep(time.Minute)
		require.Equal(t, resolver, c.attach("b", db).Resolver)
		require.True(t, reaches(22))

		require.NoError(t, c.nodes["b"].HideNetwork(t.Context(), "shop"))
		resolver = c.attach("b", db).Resolver
		require.False(t, reaches(22))
	})
}
