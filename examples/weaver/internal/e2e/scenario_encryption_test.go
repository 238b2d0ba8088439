package e2e

import (
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
)

// scenarioRotation replaces the password in three steps by editing the password files. The hosts must
// change their keys without reconnecting.
func scenarioRotation(t *testing.T, c *pathCluster) {
	stream := labtest.NewStream(t, c.a.container, c.b.container, c.b.addr.Addr())
	c.startTraffic()
	before := c.a.report()
	old, next := c.password+"\n", c.password+"-rotated\n"
	for _, text := range []string{"# keyring\n" + old + next, "# keyring\n" + next + old, next} {
		c.b.writeFile("password", text)
		c.a.awaitOutput("different", "password", "status")
		c.a.writeFile("password", text)
		c.hub.writeFile("password", text)
		waitFor(t, func() bool {
			out, _, code := c.a.weaver("password", "status")
			return code == 0 && strings.Contains(out, "same")
		})
		stream.GoOn()
	}
	c.password = strings.TrimSpace(next)

	toHub := func(r api.Report) mesh.ConnStatus {
		i := slices.IndexFunc(r.Router.Connections, func(conn mesh.ConnStatus) bool { return conn.Nickname == "hub" })
		require.GreaterOrEqual(t, i, 0, "no connection to the hub")
		return r.Router.Connections[i]
	}
	waitFor(t, func() bool {
		now := toHub(c.a.report())
		require.Equal(t, toHub(before).Since, now.Since)
		return now.Rekeys >= toHub(before).Rekeys+3
	})
	c.awaitNewTunnelKeys(before)
	stream.GoOn()
}

// scenarioOneOuterFlow checks a limit that the README states: routers and network cards see all encrypted
// connections from one host to another as a single flow.
func scenarioOneOuterFlow(t *testing.T, c *pathCluster) {
	const connections = 8
	hop := underlayHop{c.a.public, c.b.public, c.path.wire}

	start := len(c.underlay.packets())
	for range connections {
		c.awaitDataPath(c.echoBetween(c.a, c.b), distinctSize)
	}

	require.Len(t, countFlows(c.underlay.packets()[start:], hop), 1)
}

// scenarioRejectingFirewall rejects the tunnel port, but not ESP. The firewall sees packets after their
// decryption, so its ICMP errors would quote them unencrypted.
func scenarioRejectingFirewall(t *testing.T, c *pathCluster) {
	awaitSent := c.startTraffic()
	repair := c.b.filterInput("udp dport 6784 reject with icmpx type admin-prohibited")
	awaitSent()
	awaitOverlay(t, "sleeve2", c.a.member, c.b.member)
	c.awaitRoute(c.a, c.b)
	repair()
}

// scenarioFlushedPolicies does what "ip xfrm policy flush" does, while no daemon can repair the policies.
func scenarioFlushedPolicies(t *testing.T, c *pathCluster) {
	awaitSent := c.startTraffic()
	c.awaitKernelForwarding()
	end(t, c.b.daemon, syscall.SIGTERM)
	if err := c.b.Do(netlink.XfrmPolicyFlush); !errors.Is(err, syscall.EPROTONOSUPPORT) { // a kernel without xfrm
		require.NoError(t, err)
	}
	awaitSent()
	c.b.startDaemon()
}

// scenarioDisabledXfrm sets two sysctls from common VPN recipes, which make the kernel skip all IPsec
// policies on the uplink. Traffic must continue on an encrypted path.
func scenarioDisabledXfrm(t *testing.T, c *pathCluster) {
	set := func(value string) {
		for _, h := range []*pathHost{c.a, c.b} {
			h.sysctl("ipv4/conf/eth0/disable_xfrm", value)
			h.sysctl("ipv4/conf/eth0/disable_policy", value)
		}
	}
	awaitSent := c.startTraffic()
	set("1")
	awaitSent()
	c.awaitRoute(c.a, c.b)
	requireDownload(t, c.a.member, c.b.member)
	set("0")
}
