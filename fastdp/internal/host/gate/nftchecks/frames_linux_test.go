package nftchecks

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/packet/netmac"
)

const (
	own4, other4, own6, other6, local = "10.32.0.1", "10.32.0.2", "fd00::1", "fd00::2", "fe80::1"
	member4, member6, querier         = "10.40.0.1", "fd00:40::1", "fe80::ffff:0:0:1"

	hopByHop, igmp, tcp, udp, fragmentHeader, icmp, optionsHeader = 0, 2, 6, 17, 44, 58, 60
)

var (
	all, shop = netip.MustParsePrefix("10.32.0.0/12"), netip.MustParsePrefix("10.40.0.0/23")

	ownMAC, otherMAC = net.HardwareAddr{2, 0, 0, 0, 0, 1}, net.HardwareAddr{2, 0, 0, 0, 0, 2}
	groupMAC         = net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}
	memberMAC        = netmac.For(netip.MustParseAddr(member4))
	neighbourMAC     = netmac.For(netip.MustParseAddr("10.40.1.2"))
	strangerMAC      = netmac.For(netip.MustParseAddr("10.40.2.1"))
)

// testPorts returns a port for each check, and a port with nearly all checks.
func testPorts() []checks.Port {
	own := []netip.Addr{netip.MustParseAddr(own4), netip.MustParseAddr(own6)}
	// This many addresses need jumps that do not fit into a conditional instruction of classic BPF.
	many := []netip.Addr{netip.MustParseAddr(member4)}
	for i := range byte(100) {
		many = append(many, netip.AddrFrom4([4]byte{10, 40, 1, 100 + i}), netip.AddrFrom16([16]byte{0xfd, 1, i % 3, 9: i % 7, 15: i}))
	}
	ranges := prefixes(all.String(), "fd00::/16")
	declared := prefixes("10.33.0.0/23", "10.40.1.2/32", "192.0.2.7/32", "fd00:1::/61", "fd00::7/128")
	ports := []checks.Port{
		{Name: "address", AddressRanges: ranges, Addrs: own},
		{Name: "declared", AddressRanges: ranges, Addrs: own, Declared: declared},
		{Name: "spoof-declared", Spoof: true, MAC: ownMAC, Addrs: own, Declared: declared},
		{Name: "address-member", AddressRanges: ranges, Network: shop, Addrs: many[:1], Declared: declared},
		{Name: "plain"},
		{Name: "ra", RA: true},
		{Name: "spoof", Spoof: true, MAC: ownMAC, Addrs: own},
		{Name: "no-addresses", Spoof: true, MAC: ownMAC},
		{Name: "broadcast", Broadcast: true, MAC: ownMAC, Addrs: own},
		{Name: "dhcp", DHCP: true},
		{Name: "member", Network: shop},
		{Name: "pinned", Network: shop, PinMAC: true, MAC: memberMAC},
		{Name: "host", Network: shop, Network6: netip.MustParsePrefix("fd00:40::/60"), IsHost: true, MAC: memberMAC},
		{Name: "everything", Network: shop, RA: true, Spoof: true, DHCP: true, MAC: memberMAC, Addrs: append(many, netip.MustParseAddr(member6))},
	}
	for i := range ports {
		ports[i].Range = all
	}
	return ports
}

func prefixes(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}

func addr(s string) []byte { return netip.MustParseAddr(s).AsSlice() }

func ether(from, to net.HardwareAddr, rest ...[]byte) []byte {
	return slices.Concat(to, from, slices.Concat(rest...))
}

// These functions return a packet with its EtherType.

func ip4(from, to string, protocol byte, optionWords int, payload ...byte) []byte {
	header := []byte{8, 0, byte(0x45 + optionWords), 0, 0, byte(20 + 4*optionWords + len(payload)), 0, 0, 0, 0, 1, protocol, 0, 0}
	return slices.Concat(header, addr(from), addr(to), make([]byte, 4*optionWords), payload)
}

func ip6(from, to string, hopLimit, next byte, payload ...[]byte) []byte {
	body := slices.Concat(payload...)
	return slices.Concat([]byte{0x86, 0xdd, 0x60, 0, 0, 0, 0, byte(len(body)), next, hopLimit}, addr(from), addr(to), body)
}

func arp(senderMAC net.HardwareAddr, sender, target string) []byte {
	return slices.Concat([]byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, senderMAC, addr(sender), make([]byte, 6), addr(target))
}

// with returns a packet with another value at an offset from the end of its EtherType.
func with(packet []byte, offset int, value ...byte) []byte {
	packet = slices.Clone(packet)
	copy(packet[2+offset:], value)
	return packet
}

func message(kind byte, target string) []byte {
	return slices.Concat([]byte{kind, 0, 0, 0, 0, 0, 0, 0}, addr(target))
}

func options(next byte) []byte  { return []byte{next, 0, 1, 4, 0, 0, 0, 0} }
func fragment(next byte) []byte { return []byte{next, 0, 0, 1, 0, 0, 0, 7} }

var tag, outerTag = []byte{0x81, 0, 0, 0}, []byte{0x88, 0xa8, 0, 0}

// A sample is a frame and the ports that drop it. Only the ports in judged count.
type sample struct {
	name             string
	frame            []byte
	received         bool // the frame goes to the ports, instead of coming from them
	judged, dropping string
}

func samples() []sample {
	return slices.Concat(guardSamples(), addressSamples(), leaseSamples(), networkSamples(), dhcpSamples(), broadcastSamples())
}

func guardSamples() (list []sample) {
	add := func(name, dropping string, from net.HardwareAddr, rest ...[]byte) {
		list = append(list, sample{name, ether(from, groupMAC, rest...), false, "plain ra spoof", dropping})
	}
	nd := func(from string, next byte, payload ...[]byte) []byte {
		return ip6(from, "ff02::1", 255, next, payload...)
	}
	ra, ping, data := message(134, "::"), message(128, "::"), make([]byte, 8)
	add("RA", "ra", ownMAC, nd(local, icmp, ra))
	add("RA from the end of fe80::/10", "ra", ownMAC, nd("febf::1", icmp, ra))
	add("RA after options", "ra spoof", ownMAC, nd(local, hopByHop, options(optionsHeader), options(icmp), ra))
	add("RA in a fragment", "ra spoof", ownMAC, nd(local, fragmentHeader, fragment(icmp), ra))
	add("first fragment without its upper layer", "ra spoof", ownMAC, nd(local, fragmentHeader, fragment(optionsHeader), options(icmp)))
	add("RA with a tag", "ra spoof", ownMAC, tag, nd(local, icmp, ra))
	add("RA with two tags", "ra spoof", ownMAC, outerTag, tag, nd(local, icmp, ra))
	add("RA with three tags", "ra spoof", ownMAC, tag, tag, tag, nd(local, icmp, ra))
	add("solicitation", "", ownMAC, nd(local, icmp, message(135, other6)))
	add("solicitation with two tags", "spoof", ownMAC, tag, tag, nd(local, icmp, message(135, other6)))
	add("solicitation from another address", "spoof", ownMAC, nd(other6, icmp, message(135, own6)))
	add("solicitation from another MAC address", "spoof", otherMAC, nd(local, icmp, message(135, own6)))
	add("duplicate address detection", "", ownMAC, nd("::", icmp, message(135, own6)))
	add("MLD", "", ownMAC, ip6(local, "ff02::16", 1, hopByHop, options(icmp), message(143, "::")))
	add("MLD without an address", "", ownMAC, ip6("::", "ff02::16", 1, hopByHop, options(icmp), message(143, "::")))
	add("UDP without an address", "spoof", ownMAC, ip6("::", "ff02::fb", 1, udp, data))
	add("fragmented mDNS", "", ownMAC, nd(local, fragmentHeader, fragment(udp), data))
	add("link-local ping", "", ownMAC, ip6(local, "fe80::2", 64, icmp, ping))
	add("fragmented link-local ping", "", ownMAC, ip6(local, "fe80::2", 64, fragmentHeader, fragment(icmp), ping))
	add("link-local UDP", "spoof", ownMAC, ip6(local, "fe80::2", 64, udp, data))
	add("link-local UDP after options", "spoof", ownMAC, ip6(local, "fe80::2", 64, optionsHeader, options(udp), data))
	add("own advertisement", "", ownMAC, nd(own6, icmp, message(136, own6)))
	add("link-local advertisement", "", ownMAC, nd(local, icmp, message(136, local)))
	add("advertisement of another address", "spoof", ownMAC, nd(own6, icmp, message(136, other6)))
	add("the same from a link-local address", "spoof", ownMAC, nd(local, icmp, message(136, other6)))
	add("the same after options", "spoof", ownMAC, nd(own6, optionsHeader, options(icmp), message(136, other6)))
	add("redirect", "spoof", ownMAC, nd(local, icmp, message(137, local)))
	add("own IPv6 address", "", ownMAC, ip6(own6, other6, 64, udp, data))
	add("own IPv6 address with a tag", "spoof", ownMAC, tag, ip6(own6, other6, 64, udp, data))
	add("own IPv4 address", "", ownMAC, ip4(own4, other4, udp, 0, data...))
	add("own IPv4 address with a tag", "spoof", ownMAC, tag, ip4(own4, other4, udp, 0, data...))
	add("own IPv4 address from another MAC address", "spoof", otherMAC, ip4(own4, other4, udp, 0, data...))
	add("another IPv4 address", "spoof", ownMAC, ip4(other4, own4, udp, 0, data...))
	add("IPv4 that ends within its source", "spoof", ownMAC, ip4(own4, other4, udp, 0)[:2+15])
	add("ARP", "", ownMAC, arp(ownMAC, own4, other4))
	add("ARP probe", "", ownMAC, arp(ownMAC, "0.0.0.0", own4))
	add("ARP for another address", "spoof", ownMAC, arp(ownMAC, other4, own4))
	add("ARP with another sender", "spoof", ownMAC, arp(otherMAC, own4, other4))
	add("ARP probe with another sender", "spoof", ownMAC, arp(otherMAC, "0.0.0.0", other4))
	add("ARP from another MAC address", "spoof", otherMAC, arp(ownMAC, own4, other4))
	add("another protocol", "spoof", ownMAC, []byte{0x88, 0xb6}, data)
	return list
}

func addressSamples() (list []sample) {
	const strict, narrow, everyone = "spoof-declared", "address declared", "address declared spoof-declared"
	add := func(name, dropping string, rest ...[]byte) {
		list = append(list, sample{name, ether(ownMAC, groupMAC, rest...), false, everyone, dropping})
	}
	data := make([]byte, 8)
	nd := func(from string, kind byte, target string, rest ...byte) []byte {
		return ip6(from, "ff02::1", 255, icmp, message(kind, target), rest)
	}

	// Each way to use an address has the same result, whatever hides it.
	for _, a := range []struct{ name, v4, v6, dropping string }{
		{"own", own4, own6, ""},
		{"foreign", other4, other6, everyone},
		{"declared", "10.40.1.2", "fd00::7", "address"},
		{"last declared", "10.33.1.255", "fd00:1:0:7::1", "address"},
		{"first undeclared", "10.33.2.0", "fd00:1:0:8::", everyone},
		{"outside", "10.48.0.0", "fd01::1", strict},
	} {
		for name, packet := range map[string][]byte{
			"IPv4 source":   ip4(a.v4, other4, udp, 0, data...),
			"ARP sender":    arp(ownMAC, a.v4, other4),
			"IPv6 source":   ip6(a.v6, other6, 64, udp, data),
			"solicitation":  nd(a.v6, 135, other6),
			"advertisement": nd(local, 136, a.v6),
		} {
			name = a.name + " " + name
			tagged := strings.TrimSpace(strings.TrimSpace(strings.TrimSuffix(a.dropping, strict)) + " " + strict)
			twoTags := everyone
			if a.name == "outside" {
				twoTags = strict
			}

			add(name, a.dropping, packet)
			add(name+" with a tag", tagged, tag, packet)
			add(name+" with two tags", twoTags, outerTag, tag, packet)
			add(name+" with three tags", everyone, tag, tag, tag, packet)
		}
	}
	slices.SortFunc(list, func(a, b sample) int { return strings.Compare(a.name, b.name) })

	snap := []byte{0, 60, 0xaa, 0xaa, 3, 0, 0, 0}
	add("declared outside the range", "", ip4("192.0.2.7", other4, udp, 0, data...))
	add("own advertisement from a foreign source", everyone, nd(other6, 136, own6))
	add("foreign advertisement from the own source", everyone, nd(own6, 136, other6))
	add("advertisement after options", everyone, ip6(local, "ff02::1", 255, optionsHeader, options(icmp), message(136, other6)))
	add("advertisement in a fragment", everyone, ip6(local, "ff02::1", 255, fragmentHeader, fragment(icmp), message(136, other6)))
	add("redirect to a foreign target", everyone, nd(local, 137, other6, addr("fd01::1")...))
	add("redirect of a foreign destination", everyone, nd(local, 137, local, addr(other6)...))
	add("redirect outside the range", strict, nd(local, 137, local, addr("fd01::1")...))
	add("IPv4-mapped source", everyone, ip6("::ffff:"+other4, own6, 64, udp, data))
	add("IPv4 in SNAP", everyone, snap, ip4(other4, own4, udp, 0, data...))
	add("ARP in SNAP with two tags", everyone, tag, tag, snap, arp(ownMAC, other4, own4))
	add("probe for a foreign address", "", arp(ownMAC, "0.0.0.0", other4))
	add("duplicate detection of a foreign address", "", nd("::", 135, other6))
	add("BPDU", strict, []byte{0, 38, 0x42, 0x42, 3}, make([]byte, 35))
	add("link-local TCP", strict, ip6(local, "fe80::2", 64, tcp, data))

	fromMAC := func(name, judged, dropping string, from net.HardwareAddr, packet []byte) {
		list = append(list, sample{name, ether(from, groupMAC, packet), false, judged, dropping})
	}
	outside := ip4("192.0.2.1", other4, udp, 0, data...)
	fromMAC("virtual MAC address", everyone, strict, otherMAC, arp(otherMAC, own4, other4))
	fromMAC("declared IPv4 address with a virtual MAC address", everyone, "address "+strict, otherMAC, ip4("10.33.0.1", other4, udp, 0, data...))
	fromMAC("declared IPv6 address with a virtual MAC address", everyone, "address "+strict, otherMAC, ip6("fd00::7", other6, 64, udp, data))
	fromMAC("nested guest", narrow, "", otherMAC, outside)
	fromMAC("member's own MAC address", "address-member", "", memberMAC, outside)
	fromMAC("MAC address of a declared address", "address-member", "", neighbourMAC, outside)
	fromMAC("MAC address of another member", "address-member", "address-member", netmac.For(netip.MustParseAddr("10.40.1.3")), outside)
	return list
}

func leaseSamples() (list []sample) {
	add := func(name, dropping string, from, to net.HardwareAddr, rest ...[]byte) {
		list = append(list, sample{name, ether(from, to, rest...), false, "plain spoof dhcp", dropping})
	}
	everyone := net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	ports := []byte{0, 68, 0, 67, 0, 8, 0, 0}
	request := ip4("0.0.0.0", "255.255.255.255", udp, 0, ports...)

	add("lease request", "dhcp", ownMAC, everyone, request)
	add("lease request that must not be fragmented", "dhcp", ownMAC, everyone, with(request, 6, 0x40))
	add("lease request from another MAC address", "spoof dhcp", otherMAC, everyone, request)
	add("lease request from another address", "spoof dhcp", ownMAC, everyone, with(request, 12, addr(other4)...))
	add("lease request to one MAC address", "spoof dhcp", ownMAC, otherMAC, request)
	add("lease request to one address", "spoof dhcp", ownMAC, everyone, with(request, 16, addr(other4)...))
	add("lease request with a tag", "spoof dhcp", ownMAC, everyone, tag, request)
	add("lease request from another port", "spoof dhcp", ownMAC, everyone, with(request, 21, 67))
	add("lease offer without an address", "spoof dhcp", ownMAC, everyone, with(request, 23, 68))
	add("TCP with the ports of DHCP", "spoof", ownMAC, everyone, with(request, 9, tcp))
	add("IP options that look like those ports", "spoof", ownMAC, everyone, with(request, 0, 0x46))
	add("first fragment of a lease request", "spoof dhcp", ownMAC, everyone, with(request, 6, 0x20))
	add("later fragment that looks like one", "spoof", ownMAC, everyone, with(request, 7, 1))
	return list
}

func networkSamples() (list []sample) {
	const judged, members = "plain member pinned host everything", "member pinned host everything"
	add := func(name, droppingSent, droppingReceived string, from, to net.HardwareAddr, rest ...[]byte) {
		frame := ether(from, to, rest...)
		list = append(list, sample{name, frame, false, judged, droppingSent}, sample{name, frame, true, judged, droppingReceived})
	}
	data := make([]byte, 8)
	unicast := ip4(member4, "10.40.1.2", udp, 0, data...)
	add("within the network", "plain", "plain", memberMAC, neighbourMAC, unicast)
	add("multicast within the network", "plain", "plain", memberMAC, groupMAC, ip6(member6, "ff02::fb", 1, udp, data))
	add("last of many addresses", "plain", "plain", memberMAC, groupMAC, ip6(local, "ff02::1", 255, icmp, message(136, member6)))
	add("from another member", "plain pinned everything", "plain", neighbourMAC, memberMAC, unicast)
	add("from outside the subnet", "plain everything", "plain host", memberMAC, neighbourMAC, ip4(own4, member4, udp, 0, data...))
	add("the same with IPv6", "plain everything", "plain host", memberMAC, neighbourMAC, ip6(own6, member6, 64, udp, data))
	add("the same with two tags", "plain everything", "plain host everything", memberMAC, neighbourMAC, tag, tag, unicast)
	add("to another network", judged, judged, memberMAC, strangerMAC, unicast)
	add("to the default network", judged, judged, memberMAC, ownMAC, unicast)
	add("from another network", judged, judged, strangerMAC, groupMAC, unicast)
	add("from the default network", members, members, ownMAC, memberMAC, unicast)

	query4 := ip4("0.0.0.0", "224.0.0.1", igmp, 1, 0x11, 0, 0, 0, 0, 0, 0, 0)
	query6 := ip6(querier, "ff02::1", 1, hopByHop, options(icmp), message(130, "::"))
	add("IGMP query", judged, "", ownMAC, groupMAC, query4)
	add("IGMP query with a tag", judged, members, ownMAC, groupMAC, tag, query4)
	add("IGMP query without options", judged, members, ownMAC, groupMAC, ip4("0.0.0.0", "224.0.0.1", igmp, 0, 0x11))
	add("IGMP query with more options", judged, members, ownMAC, groupMAC, ip4("0.0.0.0", "224.0.0.1", igmp, 3, 0x11))
	add("fragment of IGMP", judged, members, ownMAC, groupMAC, with(with(query4, 24, 0), 7, 1))
	add("IGMP report", members, members, ownMAC, groupMAC, with(query4, 24, 0x22))
	add("MLD query", judged, "", ownMAC, groupMAC, query6)
	add("MLD query without options", judged, members, ownMAC, groupMAC, ip6(querier, "ff02::1", 1, icmp, message(130, "::")))
	add("MLD query in a fragment", judged, members, ownMAC, groupMAC, ip6(querier, "ff02::1", 1, hopByHop, options(fragmentHeader), fragment(icmp), message(130, "::")))
	add("MLD report", members, members, ownMAC, groupMAC, with(query6, 48, 143))
	return list
}

func dhcpSamples() (list []sample) {
	add := func(name, dropping string, to net.HardwareAddr, rest ...[]byte) {
		frame := ether(ownMAC, to, rest...)
		list = append(list, sample{name, frame, false, "plain dhcp", dropping}, sample{name, frame, true, "plain dhcp", dropping})
	}
	toPort := func(port byte, optionWords int) []byte { return ip4(own4, other4, udp, optionWords, 0, 1, 0, port) }
	server := dhcp.ServerAddr().String()
	add("DHCP request", "dhcp", groupMAC, toPort(67, 0))
	add("DHCP reply", "dhcp", otherMAC, toPort(68, 0))
	add("DHCP with IP options", "dhcp", otherMAC, toPort(68, 10))
	add("first fragment of DHCP", "dhcp", otherMAC, with(toPort(68, 0), 6, 0x20))
	add("second VLAN tag", "dhcp", otherMAC, tag, tag, toPort(53, 0))
	add("to the DHCP server", "dhcp", otherMAC, with(toPort(53, 0), 16, addr(server)...))
	add("via the DHCP server", "dhcp", dhcp.ServerMAC(), toPort(53, 0))
	add("ARP for the DHCP server", "dhcp", groupMAC, arp(ownMAC, own4, server))
	add("other ARP", "", groupMAC, arp(ownMAC, own4, other4))
	add("DNS", "", otherMAC, toPort(53, 0))
	add("TCP to port 67", "", otherMAC, with(toPort(67, 0), 9, tcp))
	add("later fragment", "", otherMAC, with(toPort(67, 0), 7, 1))
	return list
}

func broadcastSamples() (list []sample) {
	add := func(name, dropping string, to net.HardwareAddr, rest ...[]byte) {
		list = append(list, sample{name, ether(otherMAC, to, rest...), true, "plain broadcast", dropping})
	}
	data := make([]byte, 8)
	add("unicast", "", ownMAC, ip4(other4, own4, udp, 0, data...))
	add("IPv6 unicast", "", ownMAC, ip6(other6, own6, 64, udp, data))
	add("unicast with a tag", "broadcast", ownMAC, tag, ip4(other4, own4, udp, 0, data...))
	add("unicast in a multicast frame", "broadcast", groupMAC, ip4(other4, own4, udp, 0, data...))
	add("broadcast in a unicast frame", "broadcast", ownMAC, ip4(other4, "10.47.255.255", udp, 0, data...))
	add("ARP request", "", groupMAC, arp(otherMAC, other4, own4))
	add("IGMP", "", groupMAC, ip4(other4, "224.0.0.1", igmp, 1, 0x11))
	add("MLD to all nodes", "", groupMAC, ip6(local, "ff02::1", 1, hopByHop, options(icmp), message(130, "::")))
	add("solicitation to its group", "", groupMAC, ip6(local, "ff02::1:ff00:1", 255, icmp, message(135, own6)))
	add("UDP to a joined group", "", groupMAC, ip4(other4, "224.0.0.251", udp, 0, data...))
	add("UDP to a joined IPv6 group", "", groupMAC, ip6(local, "ff02::fb", 1, udp, data))
	add("UDP to all hosts", "broadcast", groupMAC, ip4(other4, "224.0.0.1", udp, 0, data...))
	for _, to := range []string{"ff02::1", "ff02::1:ff00:1", "ff02::2", "ff05::2", local} {
		add("UDP to "+to, "broadcast", groupMAC, ip6(other6, to, 1, udp, data))
	}
	return list
}
