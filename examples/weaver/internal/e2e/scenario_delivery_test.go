package e2e

import (
	"net"
	"net/netip"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
)

// scenarioNames resolves a container's name and addresses at another host's DNS server, so that both the
// gossip and the queries cross the underlay.
func scenarioNames(t *testing.T, c *pathCluster) {
	const name = payloadMarker + ".weave.local."
	named := c.hub.tenant("named", api.AttachRequest{Names: []string{name}})
	awaitRecords(t, c, name, named)
	require.NoError(t, c.hub.client().Detach(t.Context(), api.DetachRequest{ID: "named"}))
	waitFor(t, func() bool {
		response := queryHostA(t, c, name, dns.TypeA)
		return response != nil && response.Rcode == dns.RcodeNameError
	})
}

// queryHostA sends a query from host b's container to host a's DNS server. It returns nil if there is no
// response.
func queryHostA(t *testing.T, c *pathCluster, name string, qtype uint16) *dns.Msg {
	var exposed []netip.Prefix
	waitFor(t, func() bool { exposed = c.a.report().Bridge.Addresses; return len(exposed) > 0 })
	return askDNS(t.Context(), c.b.container, netip.AddrPortFrom(exposed[0].Addr(), 53).String(), name, qtype)
}

// awaitRecords waits until host a has the A, AAAA and PTR records of a container.
func awaitRecords(t *testing.T, c *pathCluster, name string, container *tenant) {
	t.Helper()
	has := func(question string, qtype uint16, want string) bool {
		response := queryHostA(t, c, question, qtype)
		return response != nil && len(response.Answer) == 1 && dns.Field(response.Answer[0], 1) == want
	}
	for family, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
		addr := container.addr(family).String()
		reverse, err := dns.ReverseAddr(addr)
		require.NoError(t, err)
		waitFor(t, func() bool { return has(name, qtype, addr) && has(reverse, dns.TypePTR, name) })
	}
}

func scenarioIPv6(t *testing.T, c *pathCluster) {
	c.awaitDataPath(newUDPEcho(t, c.a.container, c.b.container, c.b.addr6), distinctSize)
	requireTransfer(t, c.a.container, c.b.container, c.b.addr6)
	requireTransfer(t, c.b.container, c.a.container, c.a.addr6)
}

// scenarioMulticast sends to a group of each IP family that has members on both other hosts.
func scenarioMulticast(t *testing.T, c *pathCluster) {
	payload := markedPayload(distinctSize)
	for network, address := range map[string]string{"udp4": "239.1.2.3:5000", "udp6": "[ff05::123]:5000"} {
		group := net.UDPAddrFromAddrPort(netip.MustParseAddrPort(address))
		sender := joinMulticast(t, c.a.container, network, group)
		for _, h := range []*pathHost{c.b, c.hub} {
			receiver := joinMulticast(t, h.container, network, group)
			waitFor(t, func() bool { // the membership takes a moment to reach the sender's host
				_, err := sender.WriteTo(payload, group)
				require.NoError(t, err)
				return receives(receiver, payload)
			})
		}
	}
}

func joinMulticast(t *testing.T, container *lab.Namespace, network string, group *net.UDPAddr) (conn *net.UDPConn) {
	t.Helper()
	require.NoError(t, container.Do(func() error {
		link, err := net.InterfaceByName("ethwe")
		if err == nil {
			conn, err = net.ListenMulticastUDP(network, link, group)
		}
		return err
	}))
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// scenarioFullSize sends packets that fill the containers' MTU, fragmented datagrams, and GSO frames.
func scenarioFullSize(t *testing.T, c *pathCluster) {
	const ipv4Headers, ipv6Headers = 20 + 8, 40 + 8
	size := mtu(t, c.a.container, "ethwe")
	for addr, headers := range map[netip.Addr]int{c.b.addr.Addr(): ipv4Headers, c.b.addr6: ipv6Headers} {
		echo := newUDPEcho(t, c.a.container, c.b.container, addr)
		c.awaitDataPath(echo, size-headers)
		waitFor(t, func() bool { return echo.roundTrip(markedPayload(3 * size)) })
	}
	requireDownload(t, c.a.member, c.b.member)
	requireDownload(t, c.b.member, c.a.member)
}

// scenarioMovedMAC moves a MAC address from host b to the hub, as the migration of a virtual machine does.
func scenarioMovedMAC(t *testing.T, c *pathCluster) {
	before, after := c.b.tenant("before", api.AttachRequest{}), c.hub.tenant("after", api.AttachRequest{})
	c.awaitDataPath(newUDPEcho(t, c.a.container, before.Namespace, before.addr(0)), distinctSize)
	c.awaitFDBEntry(c.a, before.Namespace, c.b)

	at(t, before, "ethwe", netlink.LinkSetDown)
	at(t, after, "ethwe", func(l netlink.Link) error { return netlink.LinkSetHardwareAddr(l, before.mac[:]) })
	moved := &member{container: after.Namespace, addr: after.att.Addresses[0]}
	requireDownload(t, moved, c.a.member) // its ARP request announces the move
	c.awaitFDBEntry(c.a, after.Namespace, c.hub)
	c.awaitFDBEntry(c.hub, after.Namespace, nil)
	requireDownload(t, c.a.member, moved)
}
