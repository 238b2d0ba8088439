package port

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	maxTunnel = 512 // longest supported headers around an inner packet, in bytes
	ipv4Min   = 20
	ipv4Max   = 60
	ipv6Len   = 40
	udpLen    = 8
	greLen    = 4

	protoIPIP = 4
	protoIPv6 = 41
	protoGRE  = 47
)

// tunnel holds the outer headers of a GSO frame that a container sends through its own tunnel: a
// UDP tunnel such as VXLAN or Geneve, GRE, or IP in IP. When a packet socket on a veth pair
// receives such a frame, the virtio network header describes only the inner packet, which is not
// enough for a peer to segment the frame. The port therefore segments the inner packet with an
// [overlay.Segmenter], and prepends a copy of the outer headers to each segment.
type tunnel struct {
	headers [maxTunnel]byte // from the Ethernet header to the inner packet
	n       int             // used length of headers; 0 if there is no tunnel
	ip, l4  int             // offsets of the outer IP header and of the transport header
	v6, udp bool
	index   int // index of the next segment
}

// enter looks for a tunnel in the GSO frame that s describes, and saves the outer headers. It
// returns the inner packet as a frame, along with that frame's GSO metadata. The inner frame's
// Ethernet header overwrites the end of the outer headers in frame. ok is false if there is no
// tunnel.
func (t *tunnel) enter(frame []byte, s overlay.Segments) (inner []byte, _ overlay.Segments, ok bool) {
	at, v6 := innerIP(frame, int(s.Transport))
	if at == 0 || at > maxTunnel || !t.parse(frame[:at]) {
		return nil, s, false
	}
	t.index, t.n = 0, copy(t.headers[:], frame[:at])
	inner, s.Transport = frame[at-etherHeader:], s.Transport-uint16(at-etherHeader)
	udp := s.Protocol == overlay.UDP4 || s.Protocol == overlay.UDP6
	etherType := uint16(ether.TypeIPv4)
	switch s.Protocol = overlay.TCP4; {
	case v6 && udp:
		s.Protocol = overlay.UDP6
	case v6:
		s.Protocol = overlay.TCP6
	case udp:
		s.Protocol = overlay.UDP4
	}
	if v6 {
		etherType = ether.TypeIPv6
	}
	binary.BigEndian.PutUint16(inner[etherHeader-2:], etherType)
	return inner, s, true
}

// innerIP returns the offset of the inner IP header, or 0 if it finds no header. It searches for a
// header that ends at l4, the offset of the inner transport header, and whose length field extends
// to the end of the frame.
func innerIP(frame []byte, l4 int) (at int, v6 bool) {
	if l4 > len(frame) {
		return 0, false
	}
	for at = l4 - ipv4Min; at >= etherHeader && at >= l4-ipv4Max; at -= 4 {
		if ip := frame[at:]; ip[0] == 4<<4|byte((l4-at)/4) && int(binary.BigEndian.Uint16(ip[2:])) == len(ip) {
			return at, false
		}
	}
	if at = l4 - ipv6Len; at < etherHeader || frame[at]>>4 != 6 || int(binary.BigEndian.Uint16(frame[at+4:])) != len(frame)-l4 {
		return 0, false
	}
	return at, true
}

// parse locates the outer IP header. It reports whether headers can serve as a template for all
// segments, which requires that only lengths, checksums and the IP identification vary.
func (t *tunnel) parse(headers []byte) bool {
	var etherType uint16
	etherType, t.ip = ether.Payload(headers)
	ip := headers[t.ip:]
	var protocol byte
	switch {
	case etherType == ether.TypeIPv4 && len(ip) >= ipv4Min && ip[0]>>4 == 4 && ip[0]&15 >= 5:
		t.l4, t.v6, protocol = t.ip+int(ip[0]&15)*4, false, ip[9]
	case etherType == ether.TypeIPv6 && len(ip) >= ipv6Len && ip[0]>>4 == 6:
		t.l4, t.v6, protocol = t.ip+ipv6Len, true, ip[6]
	default:
		return false
	}
	t.udp = protocol == protoUDP
	switch left := len(headers) - t.l4; protocol {
	case protoUDP:
		return left >= udpLen
	case protoGRE:
		const checksumOrSequence = 0x90
		return left >= greLen && headers[t.l4]&checksumOrSequence == 0
	case protoIPIP, protoIPv6:
		return left == 0
	}
	return false
}

// extra returns the number of bytes that the outer headers add to a segment. They replace the
// segment's Ethernet header.
func (t *tunnel) extra() int { return max(t.n-etherHeader, 0) }

// wrap writes the outer headers to the start of a frame that ends with a segment of the inner packet.
func (t *tunnel) wrap(frame []byte) {
	copy(frame, t.headers[:t.n])
	ip, l4 := frame[t.ip:], frame[t.l4:]
	addresses := ip[8:ipv6Len]
	if t.v6 {
		binary.BigEndian.PutUint16(ip[4:], uint16(len(l4)))
	} else {
		addresses = ip[12:ipv4Min]
		binary.BigEndian.PutUint16(ip[2:], uint16(len(ip)))
		binary.BigEndian.PutUint16(ip[4:], binary.BigEndian.Uint16(ip[4:])+uint16(t.index))
		clear(ip[10:12])
		_ = overlay.CompleteChecksum(frame[:t.l4], t.ip, 10)
	}
	if t.udp {
		binary.BigEndian.PutUint16(l4[4:], uint16(len(l4)))
		if binary.BigEndian.Uint16(l4[6:]) != 0 {
			binary.BigEndian.PutUint16(l4[6:], pseudoSum(addresses, protoUDP, len(l4)))
			_ = overlay.CompleteChecksum(frame, t.l4, 6)
		}
	}
	t.index++
}

// pseudoSum returns the sum of the pseudo header, which CompleteChecksum expects to find in the
// checksum field.
func pseudoSum(addresses []byte, protocol uint8, length int) uint16 {
	return ^checksum.Final(checksum.Sum(addresses, uint32(protocol)+uint32(length)))
}
