package nodetest_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
)

// guestWithGateway returns the request for a kept guest that is not movable.
func guestWithGateway(id string) node.Request {
	return node.Request{ID: id, TAP: true, Keep: true, Network: "shop", DefaultRoute: true}
}

// staysAllocated reports whether any host has allocated an address a minute from now.
func (c *cluster) staysAllocated(addr netip.Addr) bool {
	time.Sleep(time.Minute)

	for _, n := range c.nodes {
		for _, owned := range n.Parts().IPAM.Owners() {
			if slices.ContainsFunc(owned.Addrs, func(p netip.Prefix) bool { return p.Addr() == addr }) {
				return true
			}
		}
	}
	return false
}

func (c *cluster) crash(host string) {
	c.Host(host).Crash()
	delete(c.nodes, host)
}

func TestGatewayEndsWithItsLastGuest(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		gateway := c.attach("a", guestWithGateway("first")).Gateway
		require.Equal(t, gateway, c.attach("b", guestWithGateway("kept")).Gateway)

		require.NoError(t, c.nodes["a"].Detach(t.Context(), "first"))
		require.True(t, c.staysAllocated(gateway), "another host has a guest")

		require.NoError(t, c.nodes["b"].Unplug(t.Context(), "kept"))
		require.True(t, c.staysAllocated(gateway), "that guest is parked")

		movable := guestWithGateway("movable")
		movable.Movable = true
		require.Equal(t, gateway, c.attach("c", movable).Gateway)
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "kept"))
		require.True(t, c.staysAllocated(gateway), "a movable guest is left")

		require.NoError(t, c.nodes["c"].Detach(t.Context(), "movable"))
		require.False(t, c.staysAllocated(gateway))

		require.True(t, c.staysAllocated(c.attach("b", guestWithGateway("next")).Gateway))
	})
}

func TestGatewayWaitsForAnOfflineHost(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		gateway := c.attach("a", guestWithGateway("first")).Gateway
		c.attach("b", guestWithGateway("second"))

		c.crash("b")
		require.NoError(t, c.nodes["a"].Detach(t.Context(), "first"))
		time.Sleep(5 * time.Minute)
		require.True(t, c.staysAllocated(gateway))

		c.join("b")
		require.True(t, c.staysAllocated(gateway))
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "second"))
		require.False(t, c.staysAllocated(gateway))
	})
}

// A host that is away until its ranges are reclaimed loses its gateway with its other addresses.
func TestReturningHostRestoresItsGateway(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		first := c.attach("a", guestWithGateway("first"))
		c.attach("b", guestWithGateway("second"))

		c.crash("b")
		require.NoError(t, c.nodes["a"].Detach(t.Context(), "first"))
		time.Sleep(time.Hour)
		require.False(t, c.staysAllocated(first.Gateway))

		addr := netip.PrefixFrom(first.Gateway, first.Addresses[0].Bits())
		c.attach("c", node.Request{ID: "web", Network: "shop", Addresses: []netip.Prefix{addr}})
		c.join("b")
		time.Sleep(time.Minute)
		require.Contains(t, c.subjects("b", problem.AddressConflict), first.Gateway.String())

		require.NoError(t, c.nodes["c"].Detach(t.Context(), "web"))
		require.True(t, c.staysAllocated(first.Gateway))
		require.NotContains(t, c.subjects("b", problem.AddressConflict), first.Gateway.String())
	})
}

func TestSharedIPv6Gateway(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, host := range []string{"a", "b"} {
			c.crash(host)
			n, err := c.Host(host).Join(t.Context(), node.Config{Password: "secret", Peers: []string{"c"}, IPv6: true})
			require.NoError(t, err)
			c.nodes[host] = n
		}
		c.createShop()

		request := guestWithGateway("vm")
		request.Movable = true
		vm := c.attach("a", request)
		require.True(t, vm.Addresses[1].Contains(vm.Gateway6))
		require.Equal(t, vm.Gateway6, c.migrate("vm", "b").Gateway6)

		job := node.Request{ID: "job", Movable: true, Network: "shop", DefaultRoute: true}
		require.Equal(t, vm.Gateway6, c.attach("a", job).Gateway6)

		c.Host("a").AddNetNS("web")
		addr := netip.PrefixFrom(vm.Gateway6, vm.Addresses[1].Bits())
		_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: "web", NetNS: "web", Network: "shop", Addresses: []netip.Prefix{addr}})
		require.ErrorIs(t, err, ipam.ErrConflict)
	})
}
