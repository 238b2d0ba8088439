package checks

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// Address returns the address guard. Inside the ranges, it drops the frames in which a workload uses an address
// that is not [Allowed]. All other addresses and protocols pass.
//
// A receiver may ignore a VLAN tag, so the check applies with any tag. Behind a second tag, the workload's own
// addresses are dropped too. Frames with more tags are dropped, because Linux ignores any number of tags with VLAN ID 0.
func Address(ranges []netip.Prefix) Chain {
	const tagSize = 4
	in4, inARP, in6 := addressChains(ranges, 0)
	tagged4, taggedARP, tagged6 := addressChains(ranges, tagSize)
	secondTag := chain("address-second-tag",
		call(tagged4, typeAfterSecondTag.is(ipv4)),
		call(taggedARP, typeAfterSecondTag.is(arp)),
		call(tagged6, typeAfterSecondTag.is(ipv6)),
		drop(typeAfterSecondTag.is(vlan, qinq)),
		dropSNAP(tagSize),
		pass(),
	)

	// In a named network, the bridges deliver the packets for an IP address to the port that uses its MAC address.
	c := chain("addresses")
	for _, r := range ranges {
		if r.Addr().Is4() {
			c.Rules = append(c.Rules, call(requireAllowed(memberAddress), sourceMAC.inBlock(r)))
		}
	}

	c.Rules = append(c.Rules,
		call(in4, etherType(ipv4)),
		call(in6, etherType(ipv6)),
		call(inARP, etherType(arp)),
		call(secondTag, etherType(vlan, qinq)),
		dropSNAP(0),
	)
	return c
}

// addressChains returns the checks for the packets that start shift bytes after the Ethernet header.
func addressChains(ranges []netip.Prefix, shift int) (in4, inARP, in6 Chain) {
	// A port's addresses are known only for the fields in their usual places.
	claim := func(f Field, r netip.Prefix) Rule {
		if shift > 0 {
			return drop(f.shifted(shift).in(r))
		}
		return call(requireAllowed(f), f.in(r))
	}
	named := func(name string) Chain { return chain(fmt.Sprint("address-", name, "-at-", shift)) }
	in4, inARP, in6 = named("ipv4"), named("arp"), named("ipv6")
	advertisement, redirection := named("advertisement"), named("redirect")

	for _, r := range ranges {
		if r.Addr().Is6() {
			in6.Rules = append(in6.Rules, claim(source6, r))
			advertisement.Rules = append(advertisement.Rules, claim(Target, r))
			// A redirect changes the route to its destination, and the MAC address of its target.
			redirection.Rules = append(redirection.Rules, drop(Target.shifted(shift).in(r)), drop(redirected.shifted(shift).in(r)))
			continue
		}

		// A dual-stack socket cannot tell an IPv4-mapped source from an IPv4 source.
		const mappedBits = 96
		mapped := netip.PrefixFrom(netip.AddrFrom16(r.Addr().As16()), mappedBits+r.Bits())
		in4.Rules = append(in4.Rules, claim(source4, r))
		inARP.Rules = append(inARP.Rules, claim(arpSender, r))
		in6.Rules = append(in6.Rules, drop(source6.shifted(shift).in(mapped)))
	}

	// The other messages of neighbour discovery claim only their source address.
	if len(advertisement.Rules) > 0 {
		isICMP, kind := nextHeader.shifted(shift).is(icmpv6), icmpType.shifted(shift)
		discovery := named("discovery")
		discovery.Rules = append(dropHiddenICMP(shift),
			call(advertisement, isICMP, kind.is(neighbourAdvertisement)),
			call(redirection, isICMP, kind.is(redirect)),
		)
		in6.Rules = append(in6.Rules, call(discovery, hopLimit.shifted(shift).is(255)))
	}

	for _, c := range []*Chain{&in4, &inARP, &in6} {
		c.Rules = append(c.Rules, pass())
	}
	return in4, inARP, in6
}

// dropSNAP drops IP and ARP packets in the IEEE 802.2 encapsulation (RFC 1042), which some guests accept.
func dropSNAP(shift int) Rule {
	const tunnel = 0xf8 // the organization code of IEEE 802.1H, which has the same meaning as 0

	// The header and the EtherType form one field, because nft joins adjacent fields when it loads a saved ruleset.
	snap := Match{Field: packet(shift, 8)}
	for _, organization := range []byte{0, tunnel} {
		for _, etherType := range []uint16{ipv4, arp, ipv6, vlan, qinq} {
			snap.Values = append(snap.Values, binary.BigEndian.AppendUint16([]byte{0xaa, 0xaa, 3, 0, 0, organization}, etherType))
		}
	}
	return drop(snap)
}

// An AllowedField is a field that the test [Allowed] can have.
type AllowedField struct {
	Field
	Name string
}

// AllowedFields returns the fields that the test [Allowed] can have.
func AllowedFields() []AllowedField {
	return []AllowedField{{source4, "source4"}, {arpSender, "arp"}, {memberAddress, "member"}, {source6, "source6"}, {Target, "target"}}
}

// Name returns the name of the test's field.
func (t Allowed) Name() string {
	fields := AllowedFields()
	return fields[slices.IndexFunc(fields, func(f AllowedField) bool { return f.Field == t.Field })].Name
}

// requireAllowed returns the chain that drops a frame unless a field is [Allowed].
func requireAllowed(f Field) Chain {
	test := Allowed{f}
	return chain("require-"+test.Name(), returnIf(test), drop())
}

// Matches returns the tests of which one is true if a field of a port's frame is [Allowed].
func (p Port) Matches(t Allowed) (list []Match) {
	if t.Field == memberAddress && !p.Network.IsValid() {
		return nil
	}

	var subnets []netip.Prefix
	if len(p.AddressRanges) > 0 { // the spoof guard has tested these addresses together with the MAC address
		for _, addr := range p.Addrs {
			subnets = append(subnets, netip.PrefixFrom(addr, addr.BitLen()))
		}
	}
	for _, subnet := range append(subnets, p.Declared...) {
		bits := subnet.Addr().BitLen()
		if bits != 8*t.Field.Size {
			continue
		}

		// The test reads the whole field, so that a truncated address is not allowed.
		m := t.Field.equals(subnet.Masked().Addr().AsSlice())
		if !subnet.IsSingleIP() {
			m.Mask = net.CIDRMask(subnet.Bits(), bits)
		}
		list = append(list, m)
	}
	return list
}
