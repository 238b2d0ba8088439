package network_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

var office = prefix("192.168.7.0/24")

func (h *host) via() netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, 0, byte(h.name)}), 12)
}

func (h *host) offer(t *testing.T, problem string) {
	t.Helper()
	require.NoError(t, h.SetOffers([]network.Offer{{Prefix: office, Via: h.via(), Problem: problem}}))
}

// requireVia checks the only route of some hosts after a delay.
func requireVia(t *testing.T, delay time.Duration, want netip.Prefix, hosts ...*host) {
	t.Helper()
	time.Sleep(delay)
	for _, h := range hosts {
		require.Len(t, h.Routes(), 1, "on %s", h.name)
		require.Equal(t, want, h.Routes()[0].Via, "on %s", h.name)
	}
}

// simulateGateways runs a test with two gateways. The standby has the lower name, which would win a tie.
func simulateGateways(t *testing.T, test func(t *testing.T, c *cluster, active, standby, client *host)) {
	simulate(t, "10.32.0.0/12", 4, 1, func(t *testing.T, c *cluster) {
		standby, active, client := c.hosts[0], c.hosts[1], c.hosts[2]
		active.offer(t, "")
		requireVia(t, time.Second, active.via(), active, standby, client)
		standby.offer(t, "")
		requireVia(t, time.Second, active.via(), active, standby, client)
		test(t, c, active, standby, client)
	})
}

func TestGatewayLosesItsRoute(t *testing.T) {
	simulateGateways(t, func(t *testing.T, _ *cluster, active, standby, client *host) {
		active.offer(t, "no route")
		requireVia(t, 200*time.Millisecond, standby.via(), active, standby, client)
		active.offer(t, "")
		requireVia(t, 10*time.Second, standby.via(), active, standby, client)
		active.offer(t, "no route")
		standby.offer(t, "no route")
		requireVia(t, 200*time.Millisecond, netip.Prefix{}, active, standby, client)
		require.NoError(t, active.SetOffers(nil))
		require.NoError(t, standby.SetOffers(nil))
		time.Sleep(time.Second)
		require.Empty(t, client.Routes())
	})
}

func TestGatewayFails(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		c.bus.Partition([]peer.Name{active.name}, []peer.Name{standby.name, client.name})
		c.relayed.Store(active.name, true)
		requireVia(t, 250*time.Millisecond, standby.via(), standby, client)
		c.bus.Heal()
		c.relayed.Clear()
		requireVia(t, time.Minute, standby.via(), active, standby, client)
	})
}

// TestGatewayIsKept checks the faults that look like a dead gateway only to the standby.
func TestGatewayIsKept(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		c.relayed.Store(active.name, true)
		requireVia(t, 10*time.Second, active.via(), active, standby, client)
		c.relayed.Clear()
		time.Sleep(time.Second)

		c.bus.Partition([]peer.Name{standby.name}, []peer.Name{active.name, client.name})
		c.relayed.Store(active.name, true)
		requireVia(t, 2*time.Minute, active.via(), active, client)
		c.bus.Heal()
		requireVia(t, time.Minute, active.via(), active, standby, client)
	})
}

// A standby leaves the route to the standby that already carries its connections.
func TestBypassIsNotReplaced(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, second *host) {
		second.offer(t, "")
		requireVia(t, time.Second, active.via(), standby, second)

		// The gateway responds to calls, so no standby raises its term.
		c.silent.Store(active.name, true)
		requireVia(t, 5*time.Second, standby.via(), standby, second)

		// A standby that has just started raises no term for five seconds.
		standby.stop()
		c.start(standby, true)
		active.stop()
		keepVia(t, 20*time.Second, standby.via(), second)
	})
}

func TestGatewayRestarts(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		active.stop()
		requireVia(t, time.Second, active.via(), standby, client)
		c.start(active, true)
		requireVia(t, 10*time.Second, active.via(), active, standby, client)

		active.stop()
		requireVia(t, 12500*time.Millisecond, standby.via(), standby, client) // the bus reports a crash after 10 s
		c.start(active, true)
		requireVia(t, 10*time.Second, standby.via(), active, standby, client)

		active.stop()
		standby.stop()
		client.stop()
		c.start(client, true)
		requireVia(t, 0, standby.via(), client)
		requireVia(t, 20*time.Second, standby.via(), client)
		requireVia(t, 20*time.Second, netip.Prefix{}, client)
	})
}

// TestGatewayRestartsQuickly has the gateway return just after it has missed the standby's last call.
func TestGatewayRestartsQuickly(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		for down := 100 * time.Millisecond; down <= 130*time.Millisecond; down += 10 * time.Millisecond {
			active.stop()
			c.relayed.Store(active.name, true)
			time.Sleep(down)
			c.start(active, true)
			time.Sleep(50 * time.Millisecond)
			c.relayed.Clear()
			requireVia(t, 10*time.Second, active.via(), active, standby, client)
		}
	})
}

// A crashing daemon returns for a moment. The standby's grace starts again, whichever of its probes sees that.
func TestGatewayReturnsBriefly(t *testing.T) {
	for _, probe := range []int64{1, 2} { // one comes before the calls to the gateway, and one after
		simulateGateways(t, func(t *testing.T, c *cluster, active, standby, _ *host) {
			active.stop()
			time.Sleep(10500 * time.Millisecond) // the bus reports a crash after 10 s
			c.relayed.Store(active.name, true)
			time.Sleep(500 * time.Millisecond)

			c.glimpse.Store(probe)
			keepVia(t, 1700*time.Millisecond, active.via(), standby)
			requireVia(t, time.Second, standby.via(), standby)
		})
	}
}

func TestRouteOutlivesItsGateways(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		active.stop()
		standby.stop()
		time.Sleep(time.Minute)
		late := &host{name: 9}
		c.start(late, true)
		requireVia(t, time.Minute, netip.Prefix{}, client, late)
	})
}

func TestInvalidOffers(t *testing.T) {
	simulate(t, "10.32.0.0/12", 1, 0, func(t *testing.T, c *cluster) {
		for cause, o := range map[string]network.Offer{
			"missing":                       {},
			"did you mean 192.168.7.0/24":   {Prefix: prefix("192.168.7.1/24")},
			"overlay's range 10.32.0.0/12":  {Prefix: prefix("10.0.0.0/8")},
			"overlay's range fd00:1::/48":   {Prefix: prefix("fd00:1::/64")},
			"cannot be routed":              {Prefix: prefix("128.0.0.0/1")},
			"masquerading to be off":        {Prefix: office, Inbound: true},
			"an exit gateway cannot accept": {Prefix: prefix("::/0"), Inbound: true, NoMasquerade: true},
			"another IP version":            {Prefix: office, Via: prefix("fd00:1::1/64")},
		} {
			require.ErrorContains(t, c.hosts[0].SetOffers([]network.Offer{o}), cause)
		}
		require.Empty(t, c.hosts[0].Routes())
	})
}

func TestExitRoutes(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		h := c.hosts[0]
		shop, err := h.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		via, all := netip.PrefixFrom(shop.Subnet.Addr().Next(), shop.Subnet.Bits()), prefix("0.0.0.0/0")
		require.NoError(t, h.SetOffers([]network.Offer{
			{Prefix: office, Via: h.via()}, {Prefix: office, Via: via, NetworkID: shop.ID}, {Prefix: all, Via: via, NetworkID: shop.ID},
		}))
		time.Sleep(time.Second)
		require.Len(t, h.Routes(), 3)
		require.Equal(t, h.Routes(), append(h.RoutesIn("", ""), h.RoutesIn(shop.Name, shop.ID)...))
		require.Empty(t, h.RoutesIn("other", shop.ID))
		require.Empty(t, h.ExitRoutes("", ""))
		exits := h.ExitRoutes(shop.Name, shop.ID)
		require.Len(t, exits, 1)
		require.Equal(t, []netip.Prefix{all, via}, []netip.Prefix{exits[0].Prefix, exits[0].Via})
	})
}
