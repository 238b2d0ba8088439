package firewall_test

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A natRig is a host that filters bridged traffic, with three containers on its bridge:
//
//	client --- [weave] --- gateway --- far      subnet 1; far is an address of the gateway in subnet 7
//	              |
//	           stranger                         subnet 2
//
// The host has the address 9 in subnets 1 and 2. The client and the stranger use it as their default gateway.
type natRig struct {
	*testing.T
	format                    string // of an address, with a subnet and a host number
	host                      *lab.Host
	client, gateway, stranger *lab.Namespace
	clientAddr, far           netip.Addr
}

func (r natRig) addr(subnet, host int) netip.Prefix {
	return netip.MustParsePrefix(fmt.Sprintf(r.format, subnet, host))
}

// forEachVersion runs a test with IPv4 and with IPv6 addresses.
func forEachVersion(t *testing.T, test func(r natRig)) {
	for name, format := range map[string]string{"IPv4": "10.32.%d.%d/24", "IPv6": "fd00:%d::%d/64"} {
		t.Run(name, func(t *testing.T) { test(newNATRig(t, format)) })
	}
}

func newNATRig(t *testing.T, format string) natRig {
	h, c := newHost(t, labtest.New(t), "a", 3)
	r := natRig{T: t, format: format, host: h, client: c[0], gateway: c[1], stranger: c[2]}
	r.clientAddr = r.addr(1, 1).Addr()
	r.far = r.addr(7, 1).Addr()

	within(t, h, func() {
		filterBridges(t)
		setSetting(t, "bridge/bridge-nf-call-ip6tables", "1")
		setSetting(t, "ipv4/ip_forward", "1")
		setSetting(t, "ipv6/conf/all/forwarding", "1")
		for _, addr := range []netip.Prefix{r.addr(1, 9), r.addr(2, 9)} {
			_, err := device.AddAddress("weave", addr)
			require.NoError(t, err)
		}
	})

	for i, addr := range []netip.Prefix{r.addr(1, 1), r.addr(1, 2), r.addr(2, 1)} {
		a := attachment(c[i], i+1)
		a.Addresses = []netip.Prefix{addr}
		attach(t, h, a)
	}
	r.addAlias(r.gateway, r.far)

	everything := netip.PrefixFrom(r.far, 0).Masked().String()
	addRoute(t, r.client, r.addr(7, 0).String(), r.addr(1, 2).Addr().String())
	addRoute(t, r.client, everything, r.addr(1, 9).Addr().String())
	addRoute(t, r.stranger, everything, r.addr(2, 9).Addr().String())
	return r
}

// addAlias adds an address to the loopback device.
func (r natRig) addAlias(ns *lab.Namespace, addr netip.Addr) {
	within(r.T, ns, func() {
		lo, err := netlink.LinkByName("lo")
		require.NoError(r, err)
		require.NoError(r, netlink.LinkSetUp(lo))

		_, err = device.AddAddress("lo", netip.PrefixFrom(addr, addr.BitLen()))
		require.NoError(r, err)
	})
}

func (r natRig) exposed() firewall.Rules {
	return firewall.Rules{Bridge: "weave", Exposed: []netip.Prefix{r.addr(1, 9), r.addr(2, 9)}, Masquerade: true}
}

func (r natRig) apply(rules firewall.Rules) { within(r.T, r.host, func() { ensure(r.T, rules) }) }

// seenAs sends a datagram from a source address, and returns the source address that the receiver sees.
func (r natRig) seenAs(from *lab.Namespace, source netip.Addr, to *lab.Namespace, dialed netip.Addr) netip.Addr {
	r.Helper()
	network := "udp4"
	if source.Is6() {
		network = "udp6"
	}

	receiver, err := to.ListenPacket(network, ":0")
	require.NoError(r, err)
	defer receiver.Close()
	sender, err := from.ListenPacket(network, netip.AddrPortFrom(source, 0).String())
	require.NoError(r, err)
	defer sender.Close()

	_, err = sender.WriteTo([]byte("x"), &net.UDPAddr{IP: dialed.AsSlice(), Port: receiver.LocalAddr().(*net.UDPAddr).Port})
	require.NoError(r, err)

	require.NoError(r, receiver.SetReadDeadline(time.Now().Add(patience)))
	_, seen, err := receiver.ReadFrom(make([]byte, 1))
	require.NoError(r, err)
	return seen.(*net.UDPAddr).AddrPort().Addr().Unmap()
}

func (r natRig) requireGatewayWorks() {
	r.Helper()
	require.Equal(r, r.clientAddr, r.seenAs(r.client, r.clientAddr, r.gateway, r.far))
	require.Equal(r, r.far, r.seenAs(r.gateway, r.far, r.client, r.clientAddr))
}

func TestBridgedFramesKeepTheirSource(t *testing.T) {
	forEachVersion(t, func(r natRig) {
		members := r.addr(1, 0)
		route := firewall.SubnetRoute{Device: "other", Members: members, Prefix: r.addr(7, 0), Gateway: true}
		network := firewall.Network{Interface: "shop", Addresses: []netip.Prefix{r.addr(1, 9)}}

		// In the last cases, the frames cross a bridge that is not the overlay's, such as a bridged uplink.
		for name, rules := range map[string]firewall.Rules{
			"exposed host":                  r.exposed(),
			"exposed host, other bridge":    {Bridge: "other", Exposed: r.exposed().Exposed, Masquerade: true},
			"route's gateway, other bridge": {Bridge: "other", Routes: []firewall.SubnetRoute{route}},
			"named network, other bridge":   {Bridge: "other", Networks: []firewall.Network{network}},
		} {
			r.Run(name, func(t *testing.T) {
				r := r
				r.T = t
				r.apply(rules)
				defer within(t, r.host, func() { require.NoError(t, firewall.Remove(rules.Bridge)) })

				r.requireGatewayWorks()
			})
		}
	})
}

// These packets leave via the bridge, as bridged frames do, but their receiver may have no route back.
func TestPacketsIntoBridgeAreMasqueraded(t *testing.T) {
	forEachVersion(t, func(r natRig) {
		r.apply(r.exposed())
		host := r.addr(1, 9).Addr()

		stranger := r.addr(2, 1).Addr()
		seen := r.seenAs(r.stranger, stranger, r.client, r.clientAddr)
		require.Contains(r, []netip.Addr{host, r.addr(2, 9).Addr()}, seen, "routed from one subnet on the bridge to another")

		own := r.addr(8, 1).Addr()
		r.addAlias(r.host.Namespace, own)
		require.Equal(r, host, r.seenAs(r.host.Namespace, own, r.client, r.clientAddr), "sent by the host")
	})
}

// After DNAT to a container on the same bridge, br_netfilter bridges a packet that was addressed to the host.
func TestPublishedPortIsMasqueraded(t *testing.T) {
	labtest.RequireTool(t, "nft", "nftables")
	forEachVersion(t, func(r natRig) {
		family := "ip"
		if r.far.Is6() {
			family = "ip6"
		}

		published := r.addr(2, 9).Addr()
		const table = "table %s own { chain publish { type nat hook prerouting priority -100; meta l4proto udp %[1]s daddr %s dnat to %s; }; }"
		nfttest.Run(r, r.host.Namespace, fmt.Sprintf(table, family, published, r.clientAddr))
		r.apply(r.exposed())

		stranger := r.addr(2, 1).Addr()
		require.NotEqual(r, stranger, r.seenAs(r.stranger, stranger, r.client, published))
	})
}

func TestOutdatedMasqueradingIsReplaced(t *testing.T) {
	labtest.RequireTool(t, "nft", "nftables")
	r := newNATRig(t, "10.32.%d.%d/24")

	nfttest.Run(t, r.host.Namespace, `table ip overweave-weave { chain postrouting { type nat hook postrouting priority 100
		ip saddr 10.32.1.0/24 ip daddr != 10.32.1.0/24 masquerade; }; }`)
	require.NotEqual(t, r.clientAddr, r.seenAs(r.client, r.clientAddr, r.gateway, r.far))

	r.apply(r.exposed())
	r.requireGatewayWorks()

	// An administrator may save and reload the rules while the daemon is stopped.
	nfttest.Reload(t, r.host.Namespace)
	r.requireGatewayWorks()
}
