package checks

import "fmt"

// RA returns the RA guard, which drops IPv6 router advertisements (RFC 6105). That includes advertisements
// that hide behind extension headers, fragmentation or VLAN tags (RFC 7113).
//
// Receivers accept an advertisement only with a link-local source and a hop limit of 255, so other packets
// need no closer look. A second VLAN tag shifts the packet by four bytes. Frames with more tags are dropped,
// because Linux ignores any number of tags with VLAN ID 0.
func RA() Chain {
	const tagSize = 4
	secondTag := chain("second-tag",
		call(ipv6At(tagSize), typeAfterSecondTag.is(ipv6)),
		drop(typeAfterSecondTag.is(vlan, qinq)),
	)
	return chain("advertisements",
		pass(untagged(ipv4)), // only saves time
		call(ipv6At(0), etherType(ipv6)),
		call(secondTag, etherType(vlan, qinq)),
	)
}

// ipv6At checks a packet that starts shift bytes after the Ethernet header.
func ipv6At(shift int) Chain {
	candidate := chain(fmt.Sprint("advertisement-at-", shift), append(dropHiddenICMP(shift),
		drop(nextHeader.shifted(shift).is(icmpv6), icmpType.shifted(shift).is(routerAdvertisement)),
	)...)
	return chain(fmt.Sprint("ipv6-at-", shift),
		call(candidate, hopLimit.shifted(shift).is(255), source6.shifted(shift).in(linkLocal)),
		pass(),
	)
}

// dropHiddenICMP returns rules that drop an IPv6 packet if it may carry ICMPv6 anywhere but directly after
// its header. Neighbour discovery never needs extension headers, and must not be fragmented (RFC 6980).
func dropHiddenICMP(shift int) []Rule {
	first, second := nextHeader.shifted(shift), secondHeader.shifted(shift)
	return []Rule{
		drop(first.is(extensionHeaders...)),
		drop(first.is(fragment), second.is(extensionHeaders...)),
		drop(first.is(fragment), second.is(fragment, icmpv6)),
	}
}
