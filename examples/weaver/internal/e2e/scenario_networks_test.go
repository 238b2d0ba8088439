package e2e

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// scenarioNetworks checks that containers reach their own network on another host, and that not even
// forged frames reach another network.
func scenarioNetworks(t *testing.T, c *pathCluster) {
	pairs := networkPairs(c.a.member, c.b.member)
	for _, pair := range pairs {
		c.awaitFastestPath(pair[0], pair[1])
	}
	requireApart(t, pairs...)
	c.a.awaitOutput("Isolation: enforced on all hosts", "status")
}

// scenarioServices spreads connections over local and remote backends of a service in a named network.
func scenarioServices(t *testing.T, c *pathCluster) {
	require.Equal(t, c.a.says("network", "create", "store"), c.b.says("network", "create", "store"))
	c.a.says("network", "create", "other")
	client, outsider := c.a.tenant("client", api.AttachRequest{Network: "store"}), c.a.tenant("outsider", api.AttachRequest{Network: "other"})
	connections := labtest.Size(t, 160, 10000)
	if lab.InGuest() {
		connections = 240 // 10,000 take minutes in qemu
	}
	requireSpread(t, c.a.member, c.b.member, client, connections)
	if labtest.Full(t) {
		require.Empty(t, nfttest.Run(t, outsider.Namespace, "list ruleset"), "another network has no rules for the service")
	}

	c.b.backend(payloadMarker, api.AttachRequest{Network: "store", Service: "remote"}) // it greets with its name
	for _, s := range c.a.service("remote.store.weave.local", 1) {
		require.Equal(t, map[string]int{payloadMarker: 8}, client.spread(s.Addrs[0], 8))
	}
}

// scenarioRoutes makes host b the gateway to a LAN, and calls a machine on that LAN from host a.
func scenarioRoutes(t *testing.T, c *pathCluster) {
	machine, err := c.internet.lab.Host("machine")
	require.NoError(t, err)
	cable, err := c.internet.lab.Link(c.b.Host, machine, lab.LinkConfig{})
	require.NoError(t, err)
	configureLink(t, c.b.Namespace, cable.Device(c.b.Host), "192.168.7.1/24", "fd07::1/64")
	configureLink(t, machine.Namespace, cable.Device(machine), printer+"/24", printer6+"/64")
	serveSite(t, machine.Namespace, "office", "")
	setForwarding(t, c.b.Namespace, "1")

	routes := []struct{ subnet, machine, gateway string }{{officeLAN, printer, "192.168.7.1"}, {officeLAN6, printer6, "fd07::1"}}
	if err := lab.IPv6Rules.Probe(); errors.Is(err, lab.ErrNoFeature) {
		t.Log("testing only IPv4:", err)
		routes = routes[:1]
	}
	for _, r := range routes {
		addr := netip.MustParseAddr(r.machine)
		requireRefused(t, c.a.container, r.machine)
		c.b.says("route", "add", r.subnet)
		awaitCall(t, c.a.container, r.machine, "office "+r.gateway)
		c.awaitDataPath(newUDPEcho(t, c.a.container, machine.Namespace, addr), distinctSize)
		requireTransfer(t, c.a.container, machine.Namespace, addr)
		c.b.says("route", "remove", r.subnet)
		awaitCall(t, c.a.container, r.machine, "refused")
	}
	c.b.says("hide")
	setForwarding(t, c.b.Namespace, "0")
	at(t, c.b, cable.Device(c.b.Host), netlink.LinkDel)
}
