package translate

import (
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// Proto identifies the protocol of a broadcast or IP multicast frame, in just enough detail to tell
// whether user space must see the frame.
type Proto struct {
	Set  bool // the frame has an EtherType that the kernel can match
	Type odp.EtherType
	IP   uint8 // protocol of an IP packet
	ICMP uint8 // type of an ICMPv6 message
}

const (
	protoIGMP = 2

	mldQuery   = 130 // ICMPv6 types of MLD
	mldDone    = 132
	mldReport2 = 143 // version 2
)

// IsMembership reports whether the protocol is IGMP or MLD. The forwarding of such frames depends
// on their payload.
func (p Proto) IsMembership() bool {
	switch {
	case p.Type == odp.TypeIPv4:
		return p.IP == protoIGMP
	case p.Type == odp.TypeIPv6 && p.IP == odp.ProtoICMPv6:
		return p.ICMP >= mldQuery && p.ICMP <= mldDone || p.ICMP == mldReport2
	}
	return false
}

// IsResolution reports whether the frames of a flow are broadcast ARP or multicast neighbour discovery, which
// [vswitch.Forwarder.Resolve] needs to see.
func (k FlowKey) IsResolution() bool {
	const solicitation, advertisement = 135, 136
	return k.VLANs == VLANs{} && (k.Proto.Type == odp.TypeARP || k.Proto.ICMP == solicitation || k.Proto.ICMP == advertisement)
}

// hasProto reports whether flows to a MAC address match the protocol.
func hasProto(m overlay.MAC) bool { return isIPGroup(m) || m == overlay.MAC(odp.Broadcast()) }

// isIPGroup reports whether m is an IPv4 or IPv6 multicast MAC address.
func isIPGroup(m overlay.MAC) bool {
	return m[0] == 0x01 && m[1] == 0x00 && m[2] == 0x5e && m[3] < 0x80 || m[0] == 0x33 && m[1] == 0x33
}

func (p Proto) match() odp.Match {
	if !p.Set {
		return nil
	}
	m := odp.Match{odp.Exact(p.Type)}
	switch p.Type {
	case odp.TypeIPv4:
		m = append(m, odp.Masked(odp.IPv4{Proto: p.IP}, odp.IPv4{Proto: 0xff}))
	case odp.TypeIPv6:
		m = append(m, odp.Masked(odp.IPv6{Proto: p.IP}, odp.IPv6{Proto: 0xff}))
		if p.IP == odp.ProtoICMPv6 {
			m = append(m, odp.Masked(odp.ICMPv6{Type: p.ICMP}, odp.ICMPv6{Type: 0xff}))
		}
	}
	return m
}

// protoOf reverses match.
func protoOf(m odp.Match) (p Proto) {
	typ, mask, has := odp.Get[odp.EtherType](m)
	if !has || mask == 0 {
		return Proto{}
	}
	p = Proto{Set: true, Type: typ}
	if v4, _, ok := odp.Get[odp.IPv4](m); ok {
		p.IP = v4.Proto
	}
	if v6, _, ok := odp.Get[odp.IPv6](m); ok {
		p.IP = v6.Proto
	}
	if icmp, _, ok := odp.Get[odp.ICMPv6](m); ok {
		p.ICMP = icmp.Type
	}
	return p
}
