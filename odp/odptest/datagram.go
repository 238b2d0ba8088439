package odptest

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/odp"
)

// This file extracts from a frame the fields that connection tracking examines.

const (
	tcpHeaderLen  = 20
	udpHeaderLen  = 8
	icmpHeaderLen = 8
)

// An icmpType is a message type of ICMP or ICMPv6.
type icmpType struct{ proto, typ uint8 }

// icmpReplies maps the requests that conntrack tracks to the types of their replies.
var icmpReplies = map[icmpType]uint8{
	{odp.ProtoICMP, 8}:     0,   // echo
	{odp.ProtoICMP, 13}:    14,  // timestamp
	{odp.ProtoICMP, 15}:    16,  // information
	{odp.ProtoICMP, 17}:    18,  // address mask
	{odp.ProtoICMPv6, 128}: 129, // echo
	{odp.ProtoICMPv6, 139}: 140, // node information
}

// icmpErrors lists the ICMP messages that quote a packet: destination unreachable, source quench,
// redirect, time exceeded and parameter problem.
var icmpErrors = []uint8{3, 4, 5, 11, 12}

const (
	firstICMPv6Info = 128 // all lower types are errors
	icmpv6Redirect  = 137
)

// A tuple identifies one direction of a connection.
type tuple struct {
	src, dst netip.Addr
	proto    uint8

	srcPort, dstPort uint16 // for TCP and UDP

	icmpType, icmpCode uint8
	icmpID             uint16
}

func (t tuple) hasPorts() bool { return t.proto == odp.ProtoTCP || t.proto == odp.ProtoUDP }

func (t tuple) isICMP() bool {
	if t.src.Is4() {
		return t.proto == odp.ProtoICMP
	}
	return t.proto == odp.ProtoICMPv6
}

func (t tuple) isICMPError() bool {
	if t.proto == odp.ProtoICMPv6 {
		return t.icmpType < firstICMPv6Info
	}
	return t.proto == odp.ProtoICMP && slices.Contains(icmpErrors, t.icmpType)
}

// mayOpen reports whether a packet with this tuple can be the first packet of a connection.
func (t tuple) mayOpen() bool {
	_, isRequest := icmpReplies[icmpType{t.proto, t.icmpType}]
	return t.hasPorts() || isRequest
}

// reverse returns the tuple of the opposite direction. An ICMP message has an opposite direction only
// if it is a request or a reply.
func (t tuple) reverse() (r tuple, ok bool) {
	r = t
	r.src, r.dst = t.dst, t.src
	r.srcPort, r.dstPort = t.dstPort, t.srcPort
	if t.hasPorts() {
		return r, true
	}

	for request, reply := range icmpReplies {
		switch (icmpType{t.proto, t.icmpType}) {
		case request:
			r.icmpType = reply
			return r, true
		case icmpType{request.proto, reply}:
			r.icmpType = request.typ
			return r, true
		}
	}
	return tuple{}, false
}

// key returns the tuple as a flow key, in which ICMP's type and code take the place of the ports.
func (t tuple) key() odp.Key {
	k := odp.CTTupleIPv4{Src: t.src, Dst: t.dst, Proto: t.proto, SrcPort: t.srcPort, DstPort: t.dstPort}
	if t.isICMP() {
		k.SrcPort, k.DstPort = uint16(t.icmpType), uint16(t.icmpCode)
	}

	if t.src.Is4() {
		return k
	}
	return odp.CTTupleIPv6(k)
}

// A datagram is an IP packet.
type datagram struct {
	tuple
	frag    odp.Frag
	payload []byte // from the transport header onwards
	end     int    // offset in the frame at which the IP header says that the packet ends
}

// parseIP returns the IP packet in a frame, which may be truncated or padded. It reports whether the
// frame contains the IP headers. The ports or ICMP fields are zero if the frame lacks them.
func parseIP(frame []byte) (d datagram, ok bool) {
	p := parse(frame)
	for _, key := range untag(p.keys) {
		switch ip := key.(type) {
		case odp.IPv4:
			d.tuple = tuple{src: ip.Src, dst: ip.Dst, proto: ip.Proto}
			d.frag = ip.Frag
			d.end = p.ipv4 + int(be16(frame[p.ipv4+2:]))
		case odp.IPv6:
			d.tuple = tuple{src: ip.Src, dst: ip.Dst, proto: ip.Proto}
			d.frag = ip.Frag
			d.end = p.ipv6 + 40 + int(be16(frame[p.ipv6+4:]))
		}
	}
	if !d.src.IsValid() || p.ipPayload > len(frame) {
		return datagram{}, false
	}

	d.payload = frame[p.ipPayload:]
	switch b := d.payload; {
	case d.hasPorts() && len(b) >= 4:
		d.srcPort, d.dstPort = be16(b), be16(b[2:])
	case d.isICMP() && len(b) >= icmpHeaderLen:
		d.icmpType, d.icmpCode = b[0], b[1]
		d.icmpID = be16(b[4:])
	}
	return d, true
}

// parseDatagram returns the IP packet in a frame, or an error if the fake cannot track the packet.
func parseDatagram(frame []byte) (datagram, error) {
	d, ok := parseIP(frame)
	padding := len(frame) - d.end
	if !ok || padding < 0 || padding > len(d.payload) {
		return datagram{}, unsupported("a packet that is truncated or has a wrong length in its IP header")
	}
	d.payload = d.payload[:len(d.payload)-padding]

	headerLen := udpHeaderLen // the same as for ICMP
	if d.proto == odp.ProtoTCP {
		headerLen = tcpHeaderLen
	}
	reverse, _ := d.reverse()

	switch {
	case d.frag != odp.FragNone:
		return datagram{}, unsupported("reassembling IP fragments")
	case !d.hasPorts() && !d.isICMP():
		return datagram{}, unsupported(fmt.Sprint("IP protocol ", d.proto))
	case len(d.payload) < headerLen:
		return datagram{}, unsupported("a packet with a truncated transport header")
	case d.proto == odp.ProtoICMPv6 && d.icmpType == icmpv6Redirect:
		return datagram{}, unsupported("an ICMPv6 redirect")
	case reverse == d.tuple:
		return datagram{}, unsupported("a packet whose source address and port equal its destination")
	}
	return d, nil
}

// intact reports whether the transport header has a possible length and a correct checksum.
func (d datagram) intact() bool {
	b := d.payload
	switch d.proto {
	case odp.ProtoICMP:
		return checksum.Final(checksum.Sum(b, 0)) == 0 // ICMP has no pseudo-header
	case odp.ProtoTCP:
		if n := tcpDataOffset(b); n < tcpHeaderLen || n > len(b) {
			return false
		}
	case odp.ProtoUDP:
		if n := int(be16(b[4:])); n < udpHeaderLen || n > len(b) {
			return false
		}
		if be16(b[6:]) == 0 {
			return true // the sender has not computed a checksum
		}
	}

	addrs := slices.Concat(d.src.AsSlice(), d.dst.AsSlice())
	pseudoHeader := checksum.Sum(addrs, uint32(d.proto)+uint32(len(b)))
	return checksum.Final(checksum.Sum(b, pseudoHeader)) == 0
}

// quoted returns the tuple of the packet that caused an ICMP error, if the error quotes enough of it.
func (d datagram) quoted() (t tuple, ok bool) {
	typ := odp.TypeIPv6
	if d.src.Is4() {
		typ = odp.TypeIPv4
	}
	inner, ok := parseIP(withEthernet(typ, d.payload[icmpHeaderLen:]))
	if !ok || inner.frag == odp.FragLater {
		return tuple{}, false
	}

	if inner.hasPorts() {
		return inner.tuple, len(inner.payload) >= 4
	}
	return inner.tuple, inner.isICMP() && len(inner.payload) >= icmpHeaderLen
}
