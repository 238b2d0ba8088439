package odptest_test

import (
	"net"
	"net/netip"
	"strings"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
)

// This file builds the frames for the tests of connection tracking.

// A path is one direction of a conversation.
type path struct{ src, dst netip.AddrPort }

func newPath(src, dst string) path {
	return path{netip.MustParseAddrPort(src), netip.MustParseAddrPort(dst)}
}

func (p path) String() string { return p.src.String() + " > " + p.dst.String() }

func (p path) back() path { return path{p.dst, p.src} }

func (p path) is4() bool { return p.src.Addr().Is4() }

// A transportLayer has a checksum that covers the IP addresses.
type transportLayer interface {
	gopacket.SerializableLayer
	SetNetworkLayerForChecksum(gopacket.NetworkLayer) error
}

// frame returns a frame with correct lengths and checksums. It is padded to Ethernet's minimum size.
func (p path) frame(proto layers.IPProtocol, header gopacket.SerializableLayer, data []byte) []byte {
	var ip interface {
		gopacket.SerializableLayer
		gopacket.NetworkLayer
	}
	src, dst := p.src.Addr().AsSlice(), p.dst.Addr().AsSlice()
	eth := &layers.Ethernet{SrcMAC: net.HardwareAddr{2, 0, 0, 0, 0, 1}, DstMAC: net.HardwareAddr{2, 0, 0, 0, 0, 2}}
	if p.is4() {
		eth.EthernetType = layers.EthernetTypeIPv4
		ip = &layers.IPv4{Version: 4, TTL: 64, Protocol: proto, SrcIP: src, DstIP: dst}
	} else {
		eth.EthernetType = layers.EthernetTypeIPv6
		ip = &layers.IPv6{Version: 6, HopLimit: 64, NextHeader: proto, SrcIP: src, DstIP: dst}
	}
	if transport, ok := header.(transportLayer); ok {
		check(transport.SetNetworkLayerForChecksum(ip))
	}

	buf := gopacket.NewSerializeBuffer()
	options := gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}
	check(gopacket.SerializeLayers(buf, options, eth, ip, header, gopacket.Payload(data)))
	return buf.Bytes()
}

// transportOffset returns the offset of the transport header in the frames of the path.
func (p path) transportOffset() int {
	if p.is4() {
		return 14 + 20
	}
	return 14 + 40
}

func (p path) udp() []byte {
	header := &layers.UDP{SrcPort: layers.UDPPort(p.src.Port()), DstPort: layers.UDPPort(p.dst.Port())}
	return p.frame(layers.IPProtocolUDP, header, []byte("hello"))
}

// tcpHeader returns a header whose flags are given by their initials, such as "SA" for SYN and ACK.
func (p path) tcpHeader(flags string, seq, ack uint32) *layers.TCP {
	has := func(initial string) bool { return strings.Contains(flags, initial) }
	return &layers.TCP{
		SrcPort: layers.TCPPort(p.src.Port()), DstPort: layers.TCPPort(p.dst.Port()), Seq: seq, Ack: ack, Window: 1000,
		SYN: has("S"), ACK: has("A"), FIN: has("F"), RST: has("R"), PSH: has("P"), URG: has("U"), ECE: has("E"),
	}
}

func (p path) tcp(flags string, seq, ack uint32) []byte {
	return p.frame(layers.IPProtocolTCP, p.tcpHeader(flags, seq, ack), nil)
}

// An icmpKind holds the types of a message in ICMP and in ICMPv6.
type icmpKind struct{ v4, v6 uint8 }

var (
	echoRequest  = icmpKind{8, 128}
	echoReply    = icmpKind{0, 129}
	unreachable  = icmpKind{3, 1}
	solicitation = icmpKind{10, 135}
)

func (p path) icmp(kind icmpKind, code uint8, id uint16, data []byte) []byte {
	if p.is4() {
		header := &layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(kind.v4, code), Id: id}
		return p.frame(layers.IPProtocolICMPv4, header, data)
	}

	header := &layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(kind.v6, code)}
	return p.frame(layers.IPProtocolICMPv6, header, append([]byte{byte(id >> 8), byte(id), 0, 0}, data...))
}

// quote returns the IP header of a frame and the first n bytes that follow it, for an ICMP error.
func (p path) quote(frame []byte, n int) []byte { return frame[14 : p.transportOffset()+n] }
