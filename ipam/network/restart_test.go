package network_test

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
)

// keepVia checks every 10 ms that the only route of some hosts does not move.
func keepVia(t *testing.T, d time.Duration, want netip.Prefix, hosts ...*host) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		requireVia(t, 10*time.Millisecond, want, hosts...)
	}
}

// stopDaemon stops a host's program while its kernel keeps forwarding.
func (c *cluster) stopDaemon(h *host) {
	h.stop()
	c.forwarding.Store(h.name, true) // first, so that the host is never suspect
	c.silent.Store(h.name, true)
	c.relayed.Store(h.name, true)
}

// restorePath reports that the path to a host's program works again.
func (c *cluster) restorePath(h *host) {
	c.silent.Delete(h.name)
	c.relayed.Delete(h.name)
	c.forwarding.Delete(h.name)
}

func TestGatewayForwardsWithoutDaemon(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		c.stopDaemon(active)
		keepVia(t, 35*time.Second, active.via(), standby, client)
		for _, h := range []*host{standby, client} {
			h.stop()
			c.start(h, true)
		}
		keepVia(t, 35*time.Second, active.via(), standby, client)
		c.restorePath(active) // before its record arrives
		keepVia(t, time.Second, active.via(), standby, client)
		c.start(active, true)
		keepVia(t, 10*time.Second, active.via(), active, standby, client)

		c.stopDaemon(active)
		keepVia(t, 15*time.Second, active.via(), standby, client)
		c.forwarding.Clear() // the machine has shut down
		requireVia(t, 500*time.Millisecond, standby.via(), standby, client)

		c.stopDaemon(standby)
		keepVia(t, time.Minute, standby.via(), client)
		c.forwarding.Clear() // the limit is reached
		requireVia(t, 500*time.Millisecond, netip.Prefix{}, client)
	})
}

// A gateway that returns becomes a member and gets its path in either order, and responds to calls only later.
// In a rolling upgrade, its standby has only just started.
func TestGatewayIsBusyAfterItsRestart(t *testing.T) {
	for _, uptime := range []time.Duration{time.Second, time.Minute} {
		for _, downtime := range []time.Duration{10 * time.Millisecond, time.Second, 3500 * time.Millisecond} {
			for _, first := range []string{"member", "path"} {
				t.Run(fmt.Sprintf("%v,%v,%s", uptime, downtime, first), func(t *testing.T) {
					simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
						via := active.via()
						standby.stop()
						c.start(standby, true)
						time.Sleep(uptime)
						c.stopDaemon(active)
						keepVia(t, downtime, via, standby, client)
						if first == "path" {
							c.restorePath(active)
							keepVia(t, 400*time.Millisecond, via, standby, client)
						}
						c.start(active, false)
						keepVia(t, 200*time.Millisecond, via, standby, client)
						c.restorePath(active)
						keepVia(t, time.Second, via, standby, client)
					})
				})
			}
		}
	}
}

// A daemon that has been down for long returns and crashes again. The first echo from its kernel takes a round trip.
func TestGatewayCrashesAgain(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		c.stopDaemon(active)
		keepVia(t, 10*time.Second, active.via(), standby, client)

		for range 10 { // some of the gaps include a poll
			c.restorePath(active)
			keepVia(t, 110*time.Millisecond, active.via(), standby, client)
			c.silent.Store(active.name, true)
			c.relayed.Store(active.name, true)
			keepVia(t, 50*time.Millisecond, active.via(), standby, client)
			c.forwarding.Store(active.name, true)
			keepVia(t, 300*time.Millisecond, active.via(), standby, client)
		}
	})
}

// A standby that has only just started has no history of the gateway. It must bridge the moments in which the
// gateway's path works, so that its kernel gives no evidence, although the routes do not include it yet.
func TestGatewayReturnsBeforeItsRoute(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		standby.stop()
		c.start(standby, true)
		time.Sleep(time.Second)
		c.stopDaemon(active)
		keepVia(t, 2500*time.Millisecond, active.via(), standby)

		c.relayed.Delete(active.name)
		c.forwarding.Delete(active.name)
		keepVia(t, 500*time.Millisecond, active.via(), standby)
	})
}

// The evidence lapses for less time than a standby needs to call the gateway.
func TestStandbyBridgesLapseOfEvidence(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		standby.stop()
		c.start(standby, true)
		time.Sleep(500 * time.Millisecond)
		c.stopDaemon(active)
		keepVia(t, 2100*time.Millisecond, active.via(), standby)

		for range 5 { // some of the lapses include the end of a call
			c.forwarding.Delete(active.name)
			keepVia(t, 100*time.Millisecond, active.via(), standby)
			c.forwarding.Store(active.name, true)
			keepVia(t, 210*time.Millisecond, active.via(), standby)
		}
	})
}

// The standby reaches the new daemon only via a relay, so no closed connection tells it of the crash.
func TestGatewayCrashesBeforeItsPathReturns(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		via := active.via()
		active.stop()
		c.relayed.Store(active.name, true)
		time.Sleep(50 * time.Millisecond)
		c.start(active, true)
		keepVia(t, 300*time.Millisecond, via, standby)

		active.stop()
		c.silent.Store(active.name, true)
		keepVia(t, time.Second, via, standby)
		requireVia(t, 2*time.Second, standby.via(), standby)
	})
}

// TestClientRestartsWithGateway stops the client just after it has noticed that the gateway is gone.
func TestClientRestartsWithGateway(t *testing.T) {
	simulateGateways(t, func(t *testing.T, c *cluster, active, standby, client *host) {
		standby.stop()
		active.stop()
		c.silent.Store(active.name, true)
		time.Sleep(time.Second)
		client.stop()
		c.start(client, true)
		keepVia(t, time.Second, active.via(), client)
		c.silent.Clear()
		c.start(active, true)
		keepVia(t, 10*time.Second, active.via(), client)
	})
}

func TestBackendsForwardWithoutDaemon(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		one, two, client := c.hosts[0], c.hosts[1], c.hosts[2]
		one.SetBackends([]network.Backend{{Service: "web.weave.local", Addr: one.via()}})
		two.SetBackends([]network.Backend{{Service: "web.weave.local", Addr: two.via()}})
		time.Sleep(time.Second)
		c.stopDaemon(one)
		time.Sleep(time.Minute)
		require.Equal(t, []netip.Addr{one.via().Addr(), two.via().Addr()}, client.Services()[0].Backends)
		c.forwarding.Clear()
		time.Sleep(300 * time.Millisecond)
		require.Equal(t, []netip.Addr{two.via().Addr()}, client.Services()[0].Backends)
	})
}

// TestCrashSoonAfterChange checks that a client keeps a new route and a new service, and has them before it runs.
func TestCrashSoonAfterChange(t *testing.T) {
	simulate(t, "10.32.0.0/12", 2, 0, func(t *testing.T, c *cluster) {
		server, client := c.hosts[0], c.hosts[1]
		time.Sleep(time.Second)
		server.offer(t, "")
		server.SetBackends([]network.Backend{{Service: "web.weave.local", Addr: server.via()}})
		time.Sleep(500 * time.Millisecond)
		synctest.Wait()
		var saved []byte
		require.NoError(t, client.disk.write(func() { saved = client.state }))

		next, err := network.New(network.Config{Bus: c.bus.Node(gossip.Member{Name: 9}), IPAM: client.addrs, Store: stubStore{state: saved}})
		require.NoError(t, err)
		require.Len(t, next.Routes(), 1)
		require.Len(t, next.Services(), 1)
	})
}
