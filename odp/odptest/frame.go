package odptest

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/odp"
)

const ethernetLen = 14

// A parsed frame has a flow key and the offsets of its headers. An offset of zero means that the
// header is absent or truncated.
type parsed struct {
	keys       []odp.Key
	ipv4, ipv6 int
	ipPayload  int // follows the IP headers; may lie beyond the end of the frame
	transport  int
	proto      uint8
}

func be16(b []byte) uint16 { return binary.BigEndian.Uint16(b) }

func addr(b []byte) netip.Addr {
	a, _ := netip.AddrFromSlice(b)
	return a
}

// withEthernet returns a frame that carries a packet, with addresses of zero.
func withEthernet(typ odp.EtherType, packet []byte) []byte {
	return slices.Concat(make([]byte, 12), keyPayload(typ), packet)
}

// parse extracts the flow key of a frame that has at least an Ethernet header.
func parse(frame []byte) (p parsed) {
	p.keys = append(p.payload(frame, 12, 0), odp.Ethernet{Dst: odp.MAC(frame[:6]), Src: odp.MAC(frame[6:12])})
	return p
}

// payload returns the keys from the EtherType at the given offset onwards.
func (p *parsed) payload(frame []byte, at, tags int) []odp.Key {
	typ, b := odp.EtherType(be16(frame[at:])), frame[at+2:]
	keys := []odp.Key{typ}
	switch {
	case typ < 0x600: // the length of an IEEE 802.2 frame
		return nil
	case isVLAN(typ) && tags < 2 && len(b) >= 4:
		return append(keys, odp.VLAN(be16(b))|odp.Tag(0, 0), odp.Encap(p.payload(frame, at+4, tags+1)))
	case (typ == odp.TypeARP || typ == odp.TypeRARP) && len(b) >= 28:
		return append(keys, odp.ARP{
			Op: be16(b[6:]), SenderMAC: odp.MAC(b[8:14]), SenderIP: addr(b[14:18]), TargetMAC: odp.MAC(b[18:24]), TargetIP: addr(b[24:28]),
		})
	case typ == odp.TypeIPv4 && len(b) >= 20 && b[0]&15 >= 5 && len(b) >= int(b[0]&15)*4:
		ip := odp.IPv4{Src: addr(b[12:16]), Dst: addr(b[16:20]), Proto: b[9], TOS: b[1], TTL: b[8]}
		if be16(b[6:])&0x1fff != 0 {
			ip.Frag = odp.FragLater
		} else if b[6]&0x20 != 0 {
			ip.Frag = odp.FragFirst
		}
		p.ipv4, p.proto = at+2, ip.Proto
		return append(append(keys, ip), p.transportKeys(frame, p.ipv4+int(b[0]&15)*4, ip.Frag)...)
	case typ == odp.TypeIPv6 && len(b) >= 40:
		word := binary.BigEndian.Uint32(b)
		ip := odp.IPv6{Src: addr(b[8:24]), Dst: addr(b[24:40]), Label: word & 0xfffff, TClass: uint8(word >> 20), HopLimit: b[7], Proto: b[6]}
		length := skipExtensions(&ip, b)
		p.ipv6, p.proto = at+2, ip.Proto
		return append(append(keys, ip), p.transportKeys(frame, p.ipv6+length, ip.Frag)...)
	}
	return keys
}

func isVLAN(typ odp.EtherType) bool { return typ == odp.TypeVLAN || typ == odp.TypeQinQ }

// skipExtensions sets the protocol and the fragment type of an IPv6 packet, and returns the length of
// its headers.
func skipExtensions(ip *odp.IPv6, b []byte) int {
	const hopByHop, routing, fragment, auth, options = 0, 43, 44, 51, 60
	at := 40
	for at+8 <= len(b) {
		length := 8
		switch ip.Proto {
		case hopByHop, routing, options:
			length += int(b[at+1]) * 8
		case auth:
			length += int(b[at+1]) * 4
		case fragment:
			if be16(b[at+2:])&^7 != 0 {
				ip.Frag = odp.FragLater
				return at
			}
			ip.Frag = odp.FragFirst
		default:
			return at
		}
		ip.Proto, at = b[at], at+length
	}
	return at
}

func (p *parsed) transportKeys(frame []byte, at int, frag odp.Frag) (keys []odp.Key) {
	p.ipPayload = at
	if frag == odp.FragLater || at+8 > len(frame) {
		return nil
	}
	b := frame[at:]
	src, dst := be16(b), be16(b[2:])
	switch {
	case p.proto == odp.ProtoTCP && len(b) >= 20:
		keys = []odp.Key{odp.TCP{Src: src, Dst: dst}, odp.TCPFlags(be16(b[12:]) & 0xfff)}
	case p.proto == odp.ProtoUDP:
		keys = []odp.Key{odp.UDP{Src: src, Dst: dst}}
	case p.proto == odp.ProtoSCTP && len(b) >= 12:
		keys = []odp.Key{odp.SCTP{Src: src, Dst: dst}}
	case p.proto == odp.ProtoICMP && p.ipv4 != 0:
		keys = []odp.Key{odp.ICMP{Type: b[0], Code: b[1]}}
	case p.proto == odp.ProtoICMPv6 && p.ipv6 != 0:
		keys = []odp.Key{odp.ICMPv6{Type: b[0], Code: b[1]}}
		if (b[0] == 135 || b[0] == 136) && b[1] == 0 && len(b) >= 24 {
			keys = append(keys, neighbourDiscovery(b))
		}
	default:
		return nil
	}
	p.transport = at
	return keys
}

func neighbourDiscovery(b []byte) odp.ND {
	nd := odp.ND{Target: addr(b[8:24])}
	for b = b[24:]; len(b) >= 8 && b[1] != 0 && len(b) >= int(b[1])*8; b = b[int(b[1])*8:] {
		switch b[0] {
		case 1:
			nd.SourceMAC = odp.MAC(b[2:8])
		case 2:
			nd.TargetMAC = odp.MAC(b[2:8])
		}
	}
	return nd
}

// setHeader overwrites the bits of a header that are set in mask, and updates the checksums. A nil mask
// selects all bits.
func setHeader(frame []byte, key, mask odp.Key) {
	p := parse(frame)
	var old odp.Key
	for _, k := range untag(p.keys) {
		if keyType(k) == keyType(key) {
			old = k
		}
	}
	if old == nil {
		return // the header is truncated
	}
	switch k := overwrite(old, key, mask).(type) {
	case odp.Ethernet:
		copy(frame, k.Dst[:])
		copy(frame[6:], k.Src[:])
	case odp.IPv4:
		ip := frame[p.ipv4:]
		addresses := append(k.Src.AsSlice(), k.Dst.AsSlice()...)
		p.adjustTransport(frame, ip[12:20], addresses)
		patch(ip[10:], ip[12:], addresses...)
		patch(ip[10:], ip, ip[0], k.TOS)
		patch(ip[10:], ip[8:], k.TTL, ip[9])
	case odp.IPv6:
		ip := frame[p.ipv6:]
		addresses := append(k.Src.AsSlice(), k.Dst.AsSlice()...)
		p.adjustTransport(frame, ip[8:40], addresses)
		copy(ip[8:], addresses)
		binary.BigEndian.PutUint32(ip, 6<<28|uint32(k.TClass)<<20|k.Label)
		ip[7] = k.HopLimit
	case odp.TCP, odp.UDP:
		ports := keyPayload(k)
		p.adjustTransport(frame, frame[p.transport:][:4], ports)
		copy(frame[p.transport:], ports)
	}
}

// untag returns keys with the contents of each Encap in its place.
func untag(keys []odp.Key) (flat []odp.Key) {
	for _, k := range keys {
		if inner, ok := k.(odp.Encap); ok {
			flat = append(flat, untag(inner)...)
		} else {
			flat = append(flat, k)
		}
	}
	return flat
}

// adjustTransport updates the transport checksum for a change of the addresses or ports.
func (p *parsed) adjustTransport(frame, before, after []byte) {
	switch b := frame[p.transport:]; {
	case p.transport == 0:
	case p.proto == odp.ProtoTCP:
		adjust(b[16:], before, after)
	case p.proto == odp.ProtoICMPv6:
		adjust(b[2:], before, after)
	case p.proto == odp.ProtoUDP && be16(b[6:]) != 0: // zero means that there is no checksum
		if adjust(b[6:], before, after); be16(b[6:]) == 0 {
			b[6], b[7] = 0xff, 0xff
		}
	}
}

// patch overwrites a field and updates the checksum that covers it.
func patch(checksum, field []byte, value ...byte) {
	adjust(checksum, field, value)
	copy(field, value)
}

// adjust updates an Internet checksum incrementally (RFC 1624).
func adjust(checksum, before, after []byte) {
	sum := uint32(^be16(checksum))
	for i := 0; i < len(after); i += 2 {
		sum += uint32(^be16(before[i:])) + uint32(be16(after[i:]))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	binary.BigEndian.PutUint16(checksum, ^uint16(sum))
}
