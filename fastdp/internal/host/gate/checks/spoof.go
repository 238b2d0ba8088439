package checks

import "github.com/overweave/overweave/fastdp/internal/host/dhcp"

// Spoof returns the spoof guard, which drops frames with a MAC or IP address that the workload was not
// given, and that is not declared. It also drops what a packet filter could not attribute to the workload:
// frames with VLAN tags, frames that are neither IP nor ARP, and unicast from IPv6 link-local addresses, except ICMPv6.
func Spoof() Chain {
	return chain("spoof",
		call(fromIPv4(), untagged(ipv4)),
		call(fromIPv6(), untagged(ipv6)),
		call(fromARP(), untagged(arp)),
		drop(),
	)
}

func fromIPv4() Chain {
	return chain("from-ipv4",
		pass(Own{sourceMAC, source4, ipv4}),
		pass(leaseRequest()...),
		call(passDeclared(source4), Own{MAC: sourceMAC, Type: ipv4}),
	)
}

// passDeclared returns the chain that passes a frame if a field has a declared address, and drops all other frames.
func passDeclared(f Field) Chain {
	return chain("declared-"+Allowed{f}.Name(), call(requireAllowed(f)), pass())
}

// leaseRequest matches the broadcast with which a DHCP client asks for a lease while it has no
// address (RFC 2131, section 4.1). IP options and fragments do not match, because they could make
// a receiver read other ports than this test does.
func leaseRequest() []Test {
	return []Test{
		source4.in(unspecified4),
		destination4.in(broadcast4),
		broadcastFrame,
		withoutOptions,
		unfragmented,
		protocol.is(udp),
		ports4.equals([]byte{0, dhcp.ClientPort, 0, dhcp.ServerPort}),
		Own{MAC: sourceMAC, Type: ipv4},
	}
}

// fromARP also checks the sender's addresses inside the packet, because receivers cache those addresses.
func fromARP() Chain {
	ownSource := Own{MAC: sourceMAC, Type: arp}
	return chain("from-arp",
		pass(Own{arpSenderMAC, arpSender, arp}, ownSource),
		pass(Own{MAC: arpSenderMAC, Type: arp}, arpSender.in(unspecified4), ownSource), // a probe for duplicates
		call(passDeclared(arpSender), Own{MAC: arpSenderMAC, Type: arp}, ownSource),
	)
}

func fromIPv6() Chain {
	return chain("from-ipv6",
		call(ipv6Source()),
		call(discovery(), hopLimit.is(255)), // receivers ignore neighbour discovery with any other limit
		pass(),
	)
}

// ipv6Source drops the packets with a foreign source. The host does not know a workload's link-local
// addresses, so it allows all of them, but only for multicast and ICMPv6. The unspecified address is only for
// ICMPv6. ICMPv6 may follow one extension header, as it does in MLD and in a fragmented ping.
func ipv6Source() Chain {
	ownMAC := chain("own-mac6",
		returnIf(Own{MAC: sourceMAC, Type: ipv6}),
		drop(),
	)
	onLink := chain("on-link-source",
		returnIf(source6.in(linkLocal), destination6.in(multicast6)),
		returnIf(nextHeader.is(icmpv6)),
		returnIf(nextHeader.is(hopByHop, routing, fragment, destinationOptions), secondHeader.is(icmpv6)),
		drop(),
	)
	return chain("ipv6-source",
		returnIf(Own{sourceMAC, source6, ipv6}),
		call(ownMAC),
		call(onLink, source6.in(linkLocal)),
		call(onLink, source6.in(unspecified6)),
		returnIf(source6.in(linkLocal)),
		returnIf(source6.in(unspecified6)),
		call(requireAllowed(source6)),
	)
}

// discovery drops the messages of neighbour discovery that would divert another workload's traffic.
// A neighbour advertisement claims its target address, whatever its source address is.
func discovery() Chain {
	advertisement := chain("neighbour-advertisement",
		pass(Target.in(linkLocal)),
		pass(OwnTarget{}),
		call(requireAllowed(Target)),
	)
	return chain("discovery", append(dropHiddenICMP(0),
		drop(nextHeader.is(icmpv6), icmpType.is(redirect)),
		call(advertisement, nextHeader.is(icmpv6), icmpType.is(neighbourAdvertisement)),
	)...)
}
