package e2e

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestKernelGuard takes two hosts through the changes of settings and versions that affect the firewall's
// guard of encrypted tunnels. One TCP connection must survive them all.
func TestKernelGuard(t *testing.T) {
	released := releasedWeaver(t) // built outside of the guest
	for _, path := range dataPaths {
		if path.wire != wireESP {
			continue
		}
		t.Run(path.name, func(t *testing.T) {
			if !labtest.RequireQuietKernel(t, path.needs...) {
				return
			}
			c := newEmptyCluster(t, path)
			c.hub = c.launch(c.newPublicHost("a"), trustedSubnet)
			c.a, c.b = c.hub, c.launch(c.newPublicHost("b"), trustedSubnet)
			g := guardTest{c, labtest.NewStream(t, c.a.container, c.b.container, c.b.addr.Addr()), c.startTraffic()}
			g.endTrust()
			for _, program := range []string{released, weaverPath(t)} {
				g.b.run(program)
				g.await(wireESP)
			}
			g.outrankPolicies()
			g.reloadFirewall()
			g.divertTunnel()
			g.checkSecrecy()
			g.rollBackWithoutPassword(released)
		})
	}
}

const trustedSubnet = "--trusted-subnets=198.51.100.0/24"

type guardTest struct {
	*pathCluster
	stream    *labtest.Stream
	awaitSent func()
}

// await waits until a kernel tunnel with the given protocol carries the traffic.
func (g guardTest) await(wire wireProtocol) {
	g.t.Helper()
	g.awaitLink(g.a, g.b)
	g.awaitHops(g.echoBetween(g.a, g.b), markedPayload(distinctSize), wire, g.a, g.b)
	g.stream.GoOn()
}

// endTrust checks that the guard exempts a trusted subnet, and only until that subnet is removed.
func (g guardTest) endTrust() {
	g.await(wireVXLAN)
	g.b.peers = slices.DeleteFunc(g.b.peers, func(flag string) bool { return flag == trustedSubnet })
	g.b.run(weaverPath(g.t))
	g.await(wireESP)
	require.NotContains(g.t, nfttest.Run(g.t, g.a.Namespace, "list set inet overweave-weave plain-tunnels4"), "elements")
	_, payloads := g.underlay.takeReadable(g.t)
	require.Positive(g.t, payloads)
}

// outrankPolicies adds the policy of another VPN while b's daemon is stopped. No frame may enter that VPN,
// because its gateway would forward the frame unencrypted.
func (g guardTest) outrankPolicies() {
	from, to := net.IP(g.b.public.AsSlice()), net.IP(g.a.public.AsSlice())
	vpn := &netlink.XfrmState{
		Src: from, Dst: to, Proto: netlink.XFRM_PROTO_ESP, Mode: netlink.XFRM_MODE_TUNNEL, Spi: 256, Reqid: 1,
		Aead: &netlink.XfrmStateAlgo{Name: "rfc4106(gcm(aes))", Key: make([]byte, 20), ICVLen: 128},
	}
	policy := &netlink.XfrmPolicy{
		Src: netlink.NewIPNet(from), Dst: netlink.NewIPNet(to), Proto: syscall.IPPROTO_UDP, Dir: netlink.XFRM_DIR_OUT, Priority: 1,
		Tmpls: []netlink.XfrmPolicyTmpl{{Src: from, Dst: to, Proto: vpn.Proto, Mode: vpn.Mode, Reqid: vpn.Reqid}},
	}
	if g.path.mode == "bridged_vxlan" {
		awaitOffloads(g.t, g.a.member, g.b.member)
	}
	end(g.t, g.b.daemon, syscall.SIGTERM)
	g.b.daemon = nil
	require.NoError(g.t, g.b.Do(func() error {
		require.NoError(g.t, netlink.XfrmStateAdd(vpn))
		require.NoError(g.t, netlink.XfrmPolicyAdd(policy))
		g.awaitSent()
		used, err := netlink.XfrmStateGet(vpn)
		require.NoError(g.t, err)
		require.Zero(g.t, used.Statistics.Packets)
		require.Positive(g.t, hostnet.UnencryptedDrops(hostnet.DefaultBridge))
		return netlink.XfrmPolicyDel(policy)
	}))
	g.stream.GoOn()
}

// reloadFirewall removes the guard and rejects the tunnel port in one step, while b's daemon is stopped.
// Only the IPsec policies can then keep ICMP errors from quoting frames.
func (g guardTest) reloadFirewall() {
	nfttest.Run(g.t, g.b.Namespace, "flush ruleset")
	repair := g.b.filterInput("udp dport 6784 counter reject")
	g.awaitSent()
	require.NotContains(g.t, nfttest.Run(g.t, g.b.Namespace, "list ruleset"), "packets 0 ")
	repair()
	g.b.run(weaverPath(g.t))
	g.await(wireESP)
}

// divertTunnel adds DNAT rules that would send frames to the underlay before their encryption, and after their
// decryption. One of the rules keeps the port, so the IPsec policies are flushed too.
func (g guardTest) divertTunnel() {
	if g.path.mode == "bridged_vxlan" {
		awaitOffloads(g.t, g.a.member, g.b.member)
	}
	end(g.t, g.b.daemon, syscall.SIGTERM)
	g.b.daemon = nil
	setForwarding(g.t, g.b.Namespace, "1")
	for _, rule := range []string{
		"hook output priority -100; udp dport 6784 counter dnat to %s:7000",
		"hook prerouting priority -100; udp dport 6784 counter dnat to %s",
	} {
		nfttest.Run(g.t, g.b.Namespace, "table ip other { chain nat { type nat "+fmt.Sprintf(rule, g.a.public)+"; }; }")
		require.NoError(g.t, g.b.Do(func() error {
			if strings.Contains(rule, "prerouting") {
				require.NoError(g.t, netlink.XfrmPolicyFlush())
			}
			return netlink.ConntrackTableFlush(netlink.ConntrackTable) // NAT rules see only new flows
		}))
		g.awaitSent()
		require.NotContains(g.t, nfttest.Run(g.t, g.b.Namespace, "list table ip other"), "packets 0 ")
		nfttest.Run(g.t, g.b.Namespace, "delete table ip other")
	}
	require.NoError(g.t, g.b.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
	g.b.run(weaverPath(g.t))
	g.await(wireESP)
}

// rollBackWithoutPassword checks that neither version leaves a guard in the way of unencrypted tunnels.
func (g guardTest) rollBackWithoutPassword(released string) {
	for _, h := range []*pathHost{g.a, g.b} {
		end(g.t, h.daemon, syscall.SIGTERM)
		i := slices.Index(h.peers, "--password-file")
		h.daemon, h.peers = nil, slices.Delete(h.peers, i, i+2)
		h.peers = append(h.peers, "--min-security=none")
	}
	g.a.run(weaverPath(g.t))
	g.b.run(released)
	g.await(wireVXLAN)
}
