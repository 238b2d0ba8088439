package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// filterInput adds a rule in nft's syntax to the host's input hook, and returns a function that removes it.
func (h *pathHost) filterInput(rule string) (remove func()) {
	h.t.Helper()
	nfttest.Run(h.t, h.Namespace, "table inet admin { chain input { type filter hook input priority 0; "+rule+"; }; }")
	return func() { nfttest.Run(h.t, h.Namespace, "delete table inet admin") }
}

// scenarioRelaying adds a host that can exchange packets only with the hub.
func scenarioRelaying(t *testing.T, c *pathCluster) {
	family := "ip"
	if c.path.overIPv6 {
		family = "ip6"
	}

	far := c.newPublicHost("far")
	far.filterInput(fmt.Sprintf("iifname eth0 meta l4proto != 58 %s saddr != %s drop", family, c.hub.public)) // 58 is ICMPv6
	c.launch(far)
	c.awaitLink(far, c.hub)
	c.awaitRelaying(c.a, c.hub, far)
	c.a.awaitPath("far", "relayed via hub")
	relayed := far.tenant("relayed", api.AttachRequest{Names: []string{"relayed"}})
	awaitRecords(t, c, "relayed.weave.local.", relayed)
	for _, addr := range relayed.att.Addresses {
		requireTransfer(t, c.a.container, relayed.Namespace, addr.Addr())
	}
	for _, h := range c.hosts() {
		require.Empty(t, h.report().Conflicts, "relayed frames must not look like duplicate addresses")
	}
}

// scenarioNAT adds two hosts behind different routers, which must find a direct path to each other.
func scenarioNAT(t *testing.T, c *pathCluster) {
	home, office := c.launch(c.newHostBehindNAT("home")), c.launch(c.newHostBehindNAT("office"))
	// Traffic that starts before the links to the relay are final would not be relayed by the data path.
	c.awaitLinkThroughNAT(home)
	c.awaitLinkThroughNAT(office)
	stream := labtest.NewStream(t, home.container, office.container, office.addr.Addr())
	c.awaitRoute(home, office)
	home.awaitPath("office", "direct")
	office.awaitPath("home", "direct")
	requireDownload(t, home.member, office.member)
	stream.GoOn()
	// A link sends its first probes differently from the later probes, so it could have failed since.
	c.awaitLinkThroughNAT(home)
	c.awaitLinkThroughNAT(office)
}

// scenarioFailover blocks first the tunnel port, and then all packets from host a to host b. One TCP
// connection must survive both faults and their repairs.
func scenarioFailover(t *testing.T, c *pathCluster) {
	a, b := c.a, c.b
	stream := labtest.NewStream(t, a.container, b.container, b.addr.Addr())
	c.startTraffic()
	requireDetour := func(route ...*pathHost) {
		t.Helper()
		c.awaitRoute(route...)
		c.awaitFDBEntry(a, b.container, nil)
		requireDownload(t, a.member, b.member)
		requireDownload(t, b.member, a.member)
		stream.GoOn()
	}
	c.awaitKernelForwarding()

	repair := b.filterInput(fmt.Sprintf("ip saddr %s udp dport 6784 drop", a.public))
	awaitOverlay(t, "sleeve2", a.member, b.member)
	requireDetour(a, b)
	repair()
	c.awaitKernelForwarding()

	repair = b.filterInput(fmt.Sprintf("ip saddr %s drop", a.public))
	a.awaitPath("b", "relayed via hub")
	requireDetour(a, c.hub, b)
	repair()
	c.awaitKernelForwarding()
	stream.GoOn()
}
