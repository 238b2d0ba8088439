package checks

import (
	"fmt"
	"net/netip"
	"slices"
)

// PeerPorts returns the check that keeps workloads from posing as peers. It applies to the frames that enter the
// host's IP stack from the overlay, and so covers the packets for this host and the packets that the host would
// forward. It drops TCP segments that open a connection to port, and UDP datagrams for port and the next port.
//
// Package firewall has the same guard in nftables, where it also sees the result of routing and DNAT. own are the
// host's addresses on the interface, each with the prefix length of its subnet.
func PeerPorts(port uint16, own []netip.Prefix) Chain {
	return chain("peer-ports",
		call(peerPorts4(port, own), etherType(ipv4)),
		call(peerPorts6(port, own), etherType(ipv6)),
		// Further tags could hide a packet, because Linux ignores any number of tags with VLAN ID 0.
		drop(etherType(vlan, qinq)),
	)
}

func peerPorts4(port uint16, own []netip.Prefix) Chain {
	plain := chain("peer-ports-plain", append(dropPeerPorts(port, protocol, 20), pass())...)
	headers := chain("peer-ports-headers", call(plain, withoutOptions))
	for words := 6; words <= 15; words++ {
		headerLength := versionAndLength.masked([]byte{0x0f}, []byte{byte(words)})

		// Ordinary replies have no IP options, so the TCP flags do not matter here. That keeps the program short.
		destinationPort := packet(4*words+2, 2)
		withOptions := chain(fmt.Sprint("peer-ports-after-", words),
			drop(protocol.is(tcp), destinationPort.is(port)),
			drop(protocol.is(udp), destinationPort.is(port, port+1)),
		)
		headers.Rules = append(headers.Rules, call(withOptions, headerLength))
	}

	return chain("peer-ports-ipv4",
		call(betweenSubnets("between-subnets4", destination4, own)),
		call(headers, firstFragment),
	)
}

func peerPorts6(port uint16, own []netip.Prefix) Chain {
	const fixedSize, extensionSize = 40, 8
	extensionLength := packet(fixedSize+1, 1) // in units of 8 bytes, not counting the first 8
	laterFragment := chain("later-fragment",
		returnIf(packet(fixedSize+2, 2).masked([]byte{0xff, 0xf8}, []byte{0, 0})),
		pass(),
	)

	// The check sees past a fragment header, or one other header of the smallest size. It drops a packet in which TCP
	// or UDP may follow a longer header or several headers.
	hidden := chain("hidden-ports",
		drop(secondHeader.is(extensionHeaders...)),
		drop(secondHeader.is(fragment)),
		returnIf(nextHeader.is(fragment)),
		returnIf(extensionLength.is(0)),
		drop(secondHeader.is(tcp, udp)),
	)
	extended := chain("extended", call(laterFragment, nextHeader.is(fragment)), call(hidden))
	extended.Rules = append(extended.Rules, dropPeerPorts(port, secondHeader, fixedSize+extensionSize)...)

	c := chain("peer-ports-ipv6", call(betweenSubnets("between-subnets6", destination6, own)))
	c.Rules = append(c.Rules, dropPeerPorts(port, nextHeader, fixedSize)...)
	c.Rules = append(c.Rules, call(extended, nextHeader.is(append([]uint16{fragment}, extensionHeaders...)...)))
	return c
}

// dropPeerPorts returns the rules for a transport header at an offset in the packet. kind is the field with its protocol.
func dropPeerPorts(port uint16, kind Field, offset int) []Rule {
	const ack = 0x10
	destinationPort, flags := packet(offset+2, 2), packet(offset+13, 1)

	// A segment with ACK opens no connection, and may be a reply to a client that happens to use the port. A fragment
	// that ends before the flags is dropped.
	segment := chain("peer-segment",
		pass(flags.masked([]byte{ack}, []byte{ack})),
		drop(),
	)
	return []Rule{
		call(segment, kind.is(tcp), destinationPort.is(port)),
		drop(kind.is(udp), destinationPort.is(port, port+1)),
	}
}

// betweenSubnets returns the chain that passes the packets which the host routes from one workload to another. It is
// empty unless the host has addresses in several subnets of the destination's IP version.
func betweenSubnets(name string, destination Field, own []netip.Prefix) Chain {
	var toHost []Rule
	var subnets []netip.Prefix
	for _, p := range own {
		if p.Addr().BitLen() != 8*destination.Size {
			continue
		}

		toHost = append(toHost, returnIf(destination.equals(p.Addr().AsSlice())))
		if !slices.Contains(subnets, p.Masked()) {
			subnets = append(subnets, p.Masked())
		}
	}
	if len(subnets) < 2 {
		return chain(name)
	}

	c := chain(name, toHost...)
	for _, subnet := range subnets {
		c.Rules = append(c.Rules, pass(destination.in(subnet)))
	}
	return c
}
