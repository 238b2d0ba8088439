package dhcp

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/packet/checksum"
)

// The server needs only a few messages and options, so a DHCP library would add a requirement for
// little gain.

// The UDP ports of DHCP.
const ServerPort, ClientPort = 67, 68

const (
	typeIPv4, typeARP = 0x0800, 0x0806
	protocolUDP       = 17

	etherHeader, ipHeader, udpHeader = 14, 20, 8 // sizes in bytes
	arpTargetAt                      = etherHeader + 24
)

// Offsets in a DHCP message (RFC 2131, section 2).
const xidAt, flagsAt, ciaddrAt, yiaddrAt, giaddrAt, chaddrAt, cookieAt, optionsAt = 4, 10, 12, 16, 24, 28, 236, 240

const (
	// requestStart and replyStart are the operation, the hardware type Ethernet and its address length.
	requestStart, replyStart = "\x01\x01\x06", "\x02\x01\x06"
	magicCookie              = "\x63\x82\x53\x63"
	broadcastFlag            = 0x80 // in the first byte of the flags

	minMessage = 300 // some clients discard anything shorter than a BOOTP message
	minPacket  = 576 // the size of the IP packets that every client accepts
	maxOption  = 255 // bytes of one option's value
)

// Option codes (RFC 2132, unless noted).
const (
	optPad           = 0
	optSubnetMask    = 1
	optRouter        = 3
	optResolver      = 6
	optHostName      = 12
	optDomain        = 15
	optMTU           = 26
	optRequestedAddr = 50
	optLeaseTime     = 51
	optType          = 53
	optServerID      = 54
	optMaxSize       = 57
	optRenewTime     = 58
	optRebindTime    = 59
	optClientID      = 61
	optSearch        = 119 // RFC 3397
	optRoutes        = 121 // RFC 3442
	optEnd           = 255
)

// A messageType is the value of optType.
type messageType byte

const (
	msgDiscover messageType = iota + 1
	msgOffer
	msgRequest
	msgDecline
	msgAck
	msgNak
	msgRelease
	msgInform
)

// A request is a message from a client. Its slices point into the frame.
type request struct {
	header   []byte // the part before the options
	kind     messageType
	mac      net.HardwareAddr
	current  netip.Addr // the address that the client is using; zero if it has none
	wanted   netip.Addr // from optRequestedAddr, or zero
	server   netip.Addr // whose offer the client has chosen, or zero
	clientID []byte
	maxSize  int // of the reply's IP packet; 0 if the client has not said
}

// parseRequest decodes an Ethernet frame. It does not verify checksums: a guest with checksum offload
// leaves the UDP checksum incomplete, and a TAP device does not corrupt frames.
func parseRequest(frame []byte) (r request, ok bool) {
	m := serverPayload(frame)
	if len(m) < optionsAt || string(m[:3]) != requestStart || string(m[cookieAt:optionsAt]) != magicCookie {
		return r, false
	}
	if address(m[giaddrAt:][:4]).IsValid() { // a relay agent asks on behalf of another machine
		return r, false
	}
	r = request{header: m[:optionsAt], mac: m[chaddrAt:][:6], current: address(m[ciaddrAt:][:4])}
	for rest := m[optionsAt:]; len(rest) > 0 && rest[0] != optEnd; {
		if rest[0] == optPad {
			rest = rest[1:]
			continue
		}
		if len(rest) < 2 || len(rest) < 2+int(rest[1]) {
			return r, false
		}
		code, value := rest[0], rest[2:][:rest[1]]
		rest = rest[2+len(value):]
		switch {
		case code == optType && len(value) == 1:
			r.kind = messageType(value[0])
		case code == optRequestedAddr:
			r.wanted = address(value)
		case code == optServerID:
			r.server = address(value)
		case code == optClientID:
			r.clientID = value
		case code == optMaxSize && len(value) == 2:
			r.maxSize = int(binary.BigEndian.Uint16(value))
		}
	}
	return r, r.kind != 0
}

// serverPayload returns the payload of an unfragmented UDP packet for ServerPort, or nil for other frames.
func serverPayload(frame []byte) []byte {
	if len(frame) < etherHeader+ipHeader || binary.BigEndian.Uint16(frame[12:]) != typeIPv4 {
		return nil
	}
	ip := frame[etherHeader:]
	size, isFragment := int(ip[0]&0xf)*4, binary.BigEndian.Uint16(ip[6:])&0x3fff != 0
	if ip[0]>>4 != 4 || ip[9] != protocolUDP || isFragment || size < ipHeader || len(ip) < size+udpHeader {
		return nil
	}
	udp := ip[size:]
	length := int(binary.BigEndian.Uint16(udp[4:]))
	if binary.BigEndian.Uint16(udp[2:]) != ServerPort || length < udpHeader || length > len(udp) {
		return nil
	}
	return udp[udpHeader:length]
}

// address decodes an IPv4 address. It returns zero for 0.0.0.0 and for a value of another length.
func address(b []byte) netip.Addr {
	if len(b) != 4 || [4]byte(b) == [4]byte{} {
		return netip.Addr{}
	}
	return netip.AddrFrom4([4]byte(b))
}

// options builds the options of a reply.
type options struct {
	data  []byte
	limit int // of len(data)
}

func (o *options) fits(size int) bool { return size <= maxOption && len(o.data)+2+size <= o.limit }

// add appends an option, unless the value is empty or does not fit.
func (o *options) add(code byte, value []byte) {
	if len(value) > 0 && o.fits(len(value)) {
		o.data = append(append(o.data, code, byte(len(value))), value...)
	}
}

// replyType returns the type of the reply for a guest with the given address, or 0 if the server must
// stay silent (RFC 2131, section 4.3).
func (r request) replyType(leased netip.Addr) messageType {
	switch {
	case r.kind == msgDiscover:
		return msgOffer
	case r.kind == msgInform:
		return msgAck
	case r.kind != msgRequest, r.server.IsValid() && r.server != ServerAddr():
		return 0
	case r.wanted == leased, !r.wanted.IsValid() && r.current == leased:
		return msgAck
	}
	return msgNak // the client starts over, and gets the right address
}

// reply returns the frame that answers a request, or nil. complete is false if some routes did not fit.
func (r request) reply(l Lease) (frame []byte, complete bool) {
	kind := r.replyType(l.Addr.Addr())
	if kind == 0 {
		return nil, true
	}
	m := make([]byte, optionsAt)
	copy(m, replyStart)
	copy(m[xidAt:], r.header[xidAt:][:4])
	copy(m[flagsAt:], r.header[flagsAt:][:2])
	copy(m[chaddrAt:], r.mac)
	copy(m[cookieAt:], magicCookie)
	if kind == msgAck {
		copy(m[ciaddrAt:], r.header[ciaddrAt:][:4])
	}
	o := options{limit: max(minPacket, min(r.maxSize, l.MTU)) - ipHeader - udpHeader - optionsAt - 1} // optEnd takes a byte
	o.add(optType, []byte{byte(kind)})
	o.add(optServerID, ServerAddr().AsSlice())
	if kind != msgNak && r.kind != msgInform {
		copy(m[yiaddrAt:], l.Addr.Addr().AsSlice())
		o.add(optLeaseTime, binary.BigEndian.AppendUint32(nil, leaseTime))
		o.add(optRenewTime, binary.BigEndian.AppendUint32(nil, renewTime))
		o.add(optRebindTime, binary.BigEndian.AppendUint32(nil, rebindTime))
	}
	o.add(optClientID, r.clientID) // RFC 6842
	complete = kind == msgNak || l.configure(&o)
	m = append(append(m, o.data...), optEnd)
	m = append(m, make([]byte, max(0, minMessage-len(m)))...)

	// RFC 2131, section 4.1, says where a reply goes.
	switch {
	case kind != msgNak && r.current.IsValid():
		return udpFrame(r.mac, r.current, m), complete
	case kind != msgNak && r.header[flagsAt]&broadcastFlag == 0:
		return udpFrame(r.mac, l.Addr.Addr(), m), complete
	}
	return udpFrame(bytes.Repeat([]byte{0xff}, 6), netip.AddrFrom4([4]byte{255, 255, 255, 255}), m), complete
}

// udpFrame wraps a reply in headers. The checksums are complete, because clients that read from a packet
// socket would take an offloaded checksum for a wrong checksum.
func udpFrame(mac net.HardwareAddr, to netip.Addr, payload []byte) []byte {
	const ttl = 64
	length := udpHeader + len(payload)
	ip := slices.Concat([]byte{0x45, 0}, be16(ipHeader+length), []byte{0, 0, 0, 0, ttl, protocolUDP, 0, 0}, ServerAddr().AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(ip[10:], checksum.Final(checksum.Sum(ip, 0)))
	udp := slices.Concat(be16(ServerPort), be16(ClientPort), be16(length), be16(0), payload)
	sum := checksum.Final(checksum.Sum(udp, checksum.Sum(ip[12:], uint32(protocolUDP+length))))
	if sum == 0 { // zero would mean that there is no checksum
		sum = 0xffff
	}
	binary.BigEndian.PutUint16(udp[6:], sum)
	return slices.Concat([]byte(mac), ServerMAC(), be16(typeIPv4), ip, udp)
}

func be16(n int) []byte { return binary.BigEndian.AppendUint16(nil, uint16(n)) }

// arpReply returns the reply if a frame is an ARP request for ServerAddr, and otherwise nil.
func arpReply(frame []byte) []byte {
	// The EtherType, and the header for Ethernet and IPv4 up to the last byte of the operation.
	const start, opRequest, opReply = "\x08\x06\x00\x01\x08\x00\x06\x04\x00", "\x01", "\x02"
	if len(frame) < arpTargetAt+4 || string(frame[12:22]) != start+opRequest || address(frame[arpTargetAt:][:4]) != ServerAddr() {
		return nil
	}
	sender := frame[22:32] // its MAC address and IP address
	return slices.Concat(sender[:6], ServerMAC(), []byte(start+opReply), ServerMAC(), ServerAddr().AsSlice(), sender)
}
