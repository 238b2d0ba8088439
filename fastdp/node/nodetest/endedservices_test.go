package nodetest_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// Jobs with service names of their own run on two hosts, in a network that has room for only a few of them.
func TestEndedServicesMakeRoom(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "ci", Subnet: netip.MustParsePrefix("10.33.0.0/28")})
		require.NoError(t, err)
		client := c.attach("c", node.Request{ID: "client", Network: "ci"})
		for i := range 20 {
			host, service := []string{"a", "b"}[i%2], fmt.Sprint("preview", i)
			job := c.attach(host, node.Request{ID: service, Network: "ci", Service: service})
			virtual := c.Host("c").Resolve(client, service)
			require.Len(t, virtual, 1)
			require.Equal(t, addrsOf(job), c.Host("c").Services("client")[virtual[0]])
			require.NotContains(t, c.Host("c").Services("client"), job.Addresses[0].Addr())
			require.NoError(t, c.nodes[host].Detach(t.Context(), job.ID))
		}
		require.Len(t, c.nodes["a"].Parts().Networks.Services(), 9, "the hosts and the client have four addresses, and one is free")
	})
}

func TestRefusedAttachLeavesNoService(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.Host("d").AddNetNS("job")
		n, err := c.Host("d").Join(t.Context(), node.Config{Password: "secret", Peers: []string{"a"}, Setup: func(n *node.Node) error {
			n.Hook(node.Hooks{Admit: func(context.Context, node.Workload) error { return errRefused }})
			return nil
		}})
		require.NoError(t, err)
		_, err = n.Attach(t.Context(), node.Request{NetNS: "job", Service: "web"})
		require.ErrorIs(t, err, errRefused)
		time.Sleep(80 * time.Second)
		require.Empty(t, c.nodes["a"].Parts().Networks.Services())
		require.Len(t, n.Parts().IPAM.Owners(), 1, "only the host has an address")
	})
}
