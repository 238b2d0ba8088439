package checks

import "net/netip"

// Broadcast returns the broadcast guard. It keeps the bridge from forwarding to a workload what a packet
// filter could not recognize as traffic for that workload. It passes only unicast for the workload's own
// addresses, ARP, neighbour discovery, IGMP, MLD, and multicast groups that a program must join to receive.
//
// The rules list the permitted destinations, because a workload accepts more addresses than this host
// knows: the broadcast addresses of its subnets, its link-local address, and the addresses of its other
// interfaces. The destination MAC address does not identify a broadcast either, since Linux also accepts a
// broadcast packet in a unicast frame.
func Broadcast() Chain {
	return chain("to-ports",
		call(toIPv4(), untagged(ipv4)),
		call(toIPv6(), untagged(ipv6)),
		pass(untagged(arp)),
		drop(),
	)
}

// The kernel joins these multicast groups by itself. Like broadcast, they reach every socket that is bound
// to the wildcard address.
var (
	allHosts       = netip.MustParsePrefix("224.0.0.1/32")
	allNodes       = netip.MustParsePrefix("ff02::1/128")
	solicitedNodes = netip.MustParsePrefix("ff02::1:ff00:0/104")
	linkRouters    = netip.MustParsePrefix("ff02::2/128") // if the workload forwards packets
	siteRouters    = netip.MustParsePrefix("ff05::2/128")
)

func toIPv4() Chain {
	return chain("to-ipv4",
		pass(Own{destinationMAC, destination4, ipv4}),
		pass(protocol.is(igmp)),
		drop(destination4.in(allHosts)),
		pass(destination4.in(multicast4)),
	)
}

func toIPv6() Chain {
	mld := []uint16{listenerQuery, listenerReport, listenerDone, listenerReportV2}
	return chain("to-ipv6",
		pass(Own{destinationMAC, destination6, ipv6}),
		pass(nextHeader.is(icmpv6), icmpType.is(routerSolicitation, routerAdvertisement, neighbourSolicitation, neighbourAdvertisement, redirect)),
		pass(nextHeader.is(hopByHop), icmpAfter8Bytes, mldType.is(mld...)),
		drop(destination6.in(allNodes)),
		drop(destination6.in(solicitedNodes)),
		drop(destination6.in(linkRouters)),
		drop(destination6.in(siteRouters)),
		pass(destination6.in(multicast6)),
	)
}
