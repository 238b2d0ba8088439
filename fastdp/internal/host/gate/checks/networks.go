package checks

import (
	"net/netip"

	"github.com/overweave/overweave/internal/packet/netmac"
)

// The MAC address of a member of a named network contains the member's IPv4 address; see package netmac.
// The Ethernet header therefore tells which network a frame belongs to.

// inBlock matches the MAC addresses that belong to an IPv4 subnet.
func (f Field) inBlock(subnet netip.Prefix) Match {
	first, mask := netmac.Block(subnet)
	return f.masked(mask, first)
}

// Member returns the check for the frames from and to a member of the network with an IPv4 subnet. Both MAC
// addresses must be in the network. The member's port also needs [ForgedQueries].
func Member(subnet netip.Prefix) Chain {
	return chain("member",
		pass(sourceMAC.inBlock(subnet), destinationMAC.inBlock(subnet)),
		pass(sourceMAC.inBlock(subnet), multicastFrame),
		call(SwitchQueries(), multicastFrame),
		drop(),
	)
}

// Outsider returns the check for the frames from and to a port in the default network. all is the range of
// all networks.
func Outsider(all netip.Prefix) Chain {
	return chain("outsider",
		drop(sourceMAC.inBlock(all)),
	)
}

// LLDP returns the check that drops the frames that a member sends to LLDP's multicast group. The bridge
// does not forward those frames, but passes them to the host's IP stack, whatever their EtherType. It calls
// none of its netfilter hooks for them, so the check works only in tc.
func LLDP() Chain {
	return chain("lldp",
		drop(destinationMAC.equals([]byte{0x01, 0x80, 0xc2, 0, 0, 0x0e})),
	)
}

// PinMAC returns the check that limits a member to its own MAC address.
func PinMAC() Chain {
	return chain("pin-mac",
		pass(Own{MAC: sourceMAC}),
		drop(),
	)
}

// SwitchQueries returns the part of [Member] that passes the switch's IGMP and MLD queries. They are the
// only frames from outside that members receive. Without them, the members' multicast groups would expire.
func SwitchQueries() Chain {
	queries := chain("switch-queries")
	for _, q := range netmac.Queries {
		var tests []Test
		for _, f := range q.Fields {
			tests = append(tests, packet(f.Offset, len(f.Value)).masked(f.Mask, f.Value))
		}
		queries.Rules = append(queries.Rules, call(chain(q.Name+"-received", pass(tests...)), untagged(q.EtherType)))
	}
	return queries
}

// ForgedQueries returns the check that keeps workloads from sending the switch's queries into other networks.
//
// It drops everything from the switch's source addresses that may be a query, because conntrack
// may reassemble fragments into a query before the frame reaches a member's port.
// A workload may still send reports from those addresses.
func ForgedQueries() Chain {
	const plain, routerAlert = 0x45, 0x46 // IPv4 headers of 20 and 24 bytes
	igmpSent := chain("igmp-sent",
		drop(versionAndLength.is(plain), packet(20, 1).is(membershipQuery)),
		drop(versionAndLength.is(routerAlert), packet(24, 1).is(membershipQuery)),
		returnIf(versionAndLength.is(plain, routerAlert), unfragmented),
		drop(),
	)
	mldSent := chain("mld-sent", append([]Rule{
		drop(nextHeader.is(icmpv6), icmpType.is(listenerQuery)),
		drop(nextHeader.is(hopByHop), icmpAfter8Bytes, mldType.is(listenerQuery)),
		returnIf(nextHeader.is(hopByHop), icmpAfter8Bytes),
	}, dropHiddenICMP(0)...)...)
	multicast := chain("multicast-sent",
		call(chain("ipv4-multicast-sent", call(igmpSent, protocol.is(igmp), source4.in(unspecified4))), etherType(ipv4)),
		call(chain("ipv6-multicast-sent", call(mldSent, source6.in(netmac.Queriers))), etherType(ipv6)),
	)

	// Every frame passes this rule, and nftables reads a packet much faster than its Ethernet header. An IPv4 source
	// is in the place of the second quarter of an IPv6 source, which is zero in the queriers' addresses too.
	return chain("forged-queries",
		call(multicast, source4.in(unspecified4), multicastFrame),
	)
}

// HostSources returns the check for the frames to the host's own interface in a network. The host receives
// only IP packets from the network's subnets, because it would send its response to a forged address into
// another network. subnet6 may be zero.
func HostSources(subnet, subnet6 netip.Prefix) Chain {
	sources4 := chain("host-sources4",
		pass(source4.in(subnet)),
		pass(source4.in(unspecified4)),
	)
	sources6 := chain("host-sources6",
		pass(source6.in(linkLocal)),
		pass(source6.in(unspecified6)),
	)
	if subnet6.IsValid() {
		sources6.Rules = append(sources6.Rules, pass(source6.in(subnet6)))
	}
	return chain("host-sources",
		call(sources4, etherType(ipv4)),
		call(sources6, etherType(ipv6)),
		drop(etherType(ipv4, ipv6, vlan, qinq)), // a second tag could hide an IP packet
	)
}
