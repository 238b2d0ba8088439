package packet

import (
	"bytes"
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// UDPHeader is the length of a UDP header.
	UDPHeader = 8

	tcpMinHeader = 20
	tcpFlags     = 13 // offset of the flags in a TCP header
	tcpACK       = 0x10
	tcpPSH       = 0x08
)

// A segment describes a frame that may contain a TCP segment or a UDP datagram. Segments that are
// joined form a chain.
type segment struct {
	ip, l4   int // offsets of the IP header and of the transport header
	header   int // offset of the payload; 0 if the frame must not be joined
	v6, udp  bool
	flow     uint32 // hash of addresses and ports; 0 if the frame has another protocol or is a fragment
	sequence uint32 // TCP only
	payload  int

	size   int  // payload length of the chain's first segment
	total  int  // payload length of the chain, including this segment
	ends   bool // no segment may follow
	next   int  // index of the chain's next segment, or 0
	joined bool // the segment is in a chain, and not its first
}

// parse reads the headers of a frame that may contain the given transport protocol. s must be zero.
func (s *segment) parse(f *overlay.Frame, protocol uint8) {
	s.udp = protocol == ippacket.ProtocolUDP
	pseudo, intact, ok := s.parseIP(f.Data, protocol)
	if !ok || len(f.Data) < s.l4+UDPHeader {
		return
	}

	// A frame has a flow even if it cannot be joined, so that later segments do not overtake it.
	transport := f.Data[s.l4:]
	s.flow = pseudo ^ binary.BigEndian.Uint32(transport)*0x9e3779b1 | 1<<31
	if !intact || f.Segments.Protocol != 0 {
		return
	}

	header, plain := s.parseTransport(transport)
	if !plain || header >= len(transport) {
		return
	}

	// Segmentation computes new checksums, which would hide the damage.
	if checksum.Final(checksum.Sum(transport, pseudo+uint32(len(transport)))) != 0 {
		return
	}

	s.header = s.l4 + header
	s.payload = len(transport) - header
	s.size = s.payload
	s.total = s.payload
}

// parseIP finds the transport header, and returns the sum of the addresses and the protocol. ok is
// false for other protocols and for fragments. intact is false if the length or checksum is wrong.
func (s *segment) parseIP(frame []byte, protocol uint8) (pseudo uint32, intact, ok bool) {
	s.ip, s.v6, ok = ippacket.Find(frame)
	if !ok {
		return 0, false, false
	}
	ip := frame[s.ip:]

	if s.v6 {
		s.l4 = s.ip + ippacket.IPv6Header
		intact = ippacket.IPv6Header+int(binary.BigEndian.Uint16(ip[4:])) == len(ip)
		return checksum.Sum(ip[8:40], uint32(protocol)), intact, ip[6] == protocol
	}

	header := int(ip[0]&15) * 4
	fragment := binary.BigEndian.Uint16(ip[6:])&(ippacket.FlagMF|ippacket.OffsetMask) != 0
	if ip[9] != protocol || fragment || header < ippacket.IPv4MinHeader || header > len(ip) {
		return 0, false, false
	}

	s.l4 = s.ip + header
	intact = int(binary.BigEndian.Uint16(ip[2:])) == len(ip) && checksum.Final(checksum.Sum(ip[:header], 0)) == 0
	return checksum.Sum(ip[12:20], uint32(protocol)), intact, true
}

// parseTransport returns the length of a TCP or UDP header, and whether segmentation could have produced it.
func (s *segment) parseTransport(transport []byte) (header int, plain bool) {
	if s.udp {
		length := int(binary.BigEndian.Uint16(transport[4:]))
		hasChecksum := binary.BigEndian.Uint16(transport[6:]) != 0
		return UDPHeader, hasChecksum && length == len(transport)
	}
	if len(transport) < tcpMinHeader {
		return 0, false
	}

	flags := transport[tcpFlags]
	s.sequence = binary.BigEndian.Uint32(transport[4:])
	s.ends = flags&tcpPSH != 0

	header = int(transport[12]>>4) * 4
	return header, header >= tcpMinHeader && flags&^tcpPSH == tcpACK
}

// continues reports whether segment s in frame f can be joined to segment last in frame g.
func (s *segment) continues(last *segment, f, g *overlay.Frame) bool {
	if s.header != last.header || s.ip != last.ip || s.v6 != last.v6 {
		return false
	}
	if s.payload > last.size || s.header+last.total+s.payload > ippacket.MaxIP {
		return false
	}
	if !s.udp && s.sequence != last.sequence+uint32(last.payload) {
		return false
	}
	if f.Src != g.Src || f.Dst != g.Dst {
		return false
	}

	a, b := f.Data, g.Data
	return bytes.Equal(a[:s.ip], b[:s.ip]) &&
		s.sameIP(a[s.ip:s.l4], b[s.ip:s.l4]) &&
		s.sameTransport(a[s.l4:s.header], b[s.l4:s.header])
}

// sameIP reports whether segmentation could have produced IP header a directly after header b.
func (s *segment) sameIP(a, b []byte) bool {
	if s.v6 { // all but the payload length
		return bytes.Equal(a[:4], b[:4]) && bytes.Equal(a[6:], b[6:])
	}

	if binary.BigEndian.Uint16(a[4:]) != binary.BigEndian.Uint16(b[4:])+1 { // the IDs
		return false
	}

	// All but the length, the ID and the checksum.
	return bytes.Equal(a[:2], b[:2]) && bytes.Equal(a[6:10], b[6:10]) && bytes.Equal(a[12:], b[12:])
}

// sameTransport is like sameIP for the TCP or UDP headers.
func (s *segment) sameTransport(a, b []byte) bool {
	samePorts := bytes.Equal(a[:4], b[:4])
	if s.udp || !samePorts {
		return samePorts
	}

	// All but the sequence number, the flags and the checksum.
	return bytes.Equal(a[8:13], b[8:13]) && bytes.Equal(a[14:16], b[14:16]) && bytes.Equal(a[18:], b[18:])
}
