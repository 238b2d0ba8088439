package nodetest_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// identity returns the fields that a kept workload never loses.
func identity(w node.Workload) string {
	return fmt.Sprint(w.Addresses, w.MAC, w.Network, w.Names, w.Service, w.Labels, w.Gateway, w.Resolver, w.AllowFrom, w.AllowTo)
}

func (c *cluster) createShop() {
	_, err := c.nodes["a"].Parts().Networks.Create(c.t.Context(), network.Network{Name: "shop"})
	require.NoError(c.t, err)
}

func TestKeptThroughReboot(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		var kept []node.Workload
		for i, r := range []node.Request{{}, {TAP: true}, {Network: "shop"}, {TAP: true, Network: "shop", Service: "web"}} {
			r.ID = fmt.Sprint("w", i)
			r.Keep, r.DefaultRoute = true, true
			r.Names = []string{r.ID}
			r.AllowTo = mustParse(t, "none")
			kept = append(kept, c.attach("a", r))
		}
		c.Host("a").Reboot()
		c.join("a")
		time.Sleep(5 * time.Minute)

		_, err := c.nodes["b"].Attach(t.Context(), node.Request{ID: "thief", TAP: true, Addresses: kept[0].Addresses})
		require.ErrorIs(t, err, ipam.ErrConflict)
		require.ErrorIs(t, c.nodes["b"].Parts().Networks.Remove(t.Context(), "shop"), network.ErrInUse)
		require.ErrorIs(t, c.nodes["a"].Leave(t.Context()), node.ErrHasWorkloads)
		_, err = c.nodes["a"].Attach(t.Context(), node.Request{ID: "w1", TAP: true, Network: "shop"})
		require.ErrorIs(t, err, node.ErrOtherNetwork)
		require.Empty(t, c.nodes["a"].Status().Problems)

		c.attach("a", node.Request{ID: "newcomer"})
		for _, w := range kept {
			r := node.Request{ID: w.ID, TAP: w.TAP}
			if w.TAP { // a start script may name the address
				r.Addresses = w.Addresses
			}
			again := c.attach("a", r)
			require.Equal(t, identity(w), identity(again))
			require.Equal(t, addrsOf(w), c.Host("a").Resolve(again, w.ID))
			require.NoError(t, c.nodes["a"].Detach(t.Context(), w.ID))
		}
		require.Nil(t, c.attach("a", node.Request{ID: "w0"}).AllowTo, "Detach ends the identity")
	})
}

func TestHostsKeepTheirOwnIDs(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		r := node.Request{ID: "vm", TAP: true, Keep: true}
		first, second := c.attach("a", r), c.attach("b", r)
		require.NotEqual(t, first.Addresses, second.Addresses)
		require.Equal(t, first.Resolver, second.Resolver)

		movable := node.Request{ID: "vm", TAP: true, Movable: true}
		require.Equal(t, identity(first), identity(c.attach("a", movable)))
		require.Equal(t, identity(second), identity(c.attach("b", r)))
		_, err := c.nodes["b"].Attach(t.Context(), movable)
		require.ErrorIs(t, err, node.ErrElsewhere)
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "vm"))
		time.Sleep(time.Second)
		require.Equal(t, []string{"a"}, c.hostsOf("vm"))
	})
}

func TestSharedGatewayEndsWithItsNetwork(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Network: "shop"})
		c.migrate("vm", "b")
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "vm"))
		networks := c.nodes["c"].Parts().Networks
		require.NoError(t, networks.Remove(t.Context(), "shop"))
		time.Sleep(2 * time.Second)
		_, err := networks.Create(t.Context(), network.Network{Name: "next", Subnet: vm.Addresses[0].Masked()})
		require.NoError(t, err, "no address of the subnet is allocated any more")
	})
}
