package checks

// Offers returns the backstop for a host that is not exposed in a named network. It applies to the frames that
// enter the host's IP stack from that network.
//
// Package firewall decides what the host offers, because that depends on routing, DNAT and connection tracking.
// This check passes whatever [Vouched] shows to be on its way to those rules. If nftables has been flushed, it
// passes only ICMP, IGMP, DNS, DHCP and the TCP segments that open no connection.
func Offers() Chain {
	const dns, dhcp4, dhcp6 = 53, 67, 547
	const ack = 0x10
	services := func(name string, kind Field, offset int, dhcp uint16) Chain {
		destinationPort, flags := packet(offset+2, 2), packet(offset+13, 1)
		return chain(name,
			pass(kind.is(tcp), flags.masked([]byte{ack}, []byte{ack})),
			pass(kind.is(tcp, udp), destinationPort.is(dns)),
			pass(kind.is(udp), destinationPort.is(dhcp)),
		)
	}

	offers4 := chain("offers-ipv4",
		pass(protocol.is(icmp, igmp)),
		call(services("services4", protocol, 20, dhcp4), withoutOptions, unfragmented),
		drop(),
	)
	offers6 := chain("offers-ipv6",
		pass(nextHeader.is(icmpv6)),
		pass(nextHeader.is(hopByHop), icmpAfter8Bytes),
		call(services("services6", nextHeader, 40, dhcp6)),
		drop(),
	)

	// HostSources drops the frames in which a second tag could hide an IP packet.
	return chain("offers",
		pass(Vouched{}),
		call(offers4, etherType(ipv4)),
		call(offers6, etherType(ipv6)),
	)
}

// Vouched is true for a frame to the host's own interface in a network that has passed the nftables rules for the
// isolation. Those rules give it the packet type "host", which no sender can choose, and which the kernel resets when
// the frame leaves the bridge. The test works only in tc.
type Vouched struct{}

func (Vouched) isTest() {}
