package ippacket

import (
	"net"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"
)

var clientMAC, serverMAC = net.HardwareAddr{2, 0, 0, 0, 0, 1}, net.HardwareAddr{2, 0, 0, 0, 0, 2}

// frameOf returns a frame with valid lengths and checksums.
func frameOf(t testing.TB, from, to net.HardwareAddr, source, destination string, protocol layers.IPProtocol, rest ...gopacket.SerializableLayer) []byte {
	src, dst := net.ParseIP(source), net.ParseIP(destination)
	link := &layers.Ethernet{SrcMAC: from, DstMAC: to, EthernetType: layers.EthernetTypeIPv4}
	var ip interface {
		gopacket.NetworkLayer
		gopacket.SerializableLayer
	} = &layers.IPv4{Version: 4, TTL: icmpTTL, Protocol: protocol, SrcIP: src, DstIP: dst}
	if src.To4() == nil {
		link.EthernetType, ip = layers.EthernetTypeIPv6, &layers.IPv6{Version: 6, HopLimit: icmpTTL, NextHeader: protocol, SrcIP: src, DstIP: dst}
	}
	if l, ok := rest[0].(interface {
		SetNetworkLayerForChecksum(gopacket.NetworkLayer) error
	}); ok {
		require.NoError(t, l.SetNetworkLayerForChecksum(ip))
	}
	buffer, options := gopacket.NewSerializeBuffer(), gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}
	require.NoError(t, gopacket.SerializeLayers(buffer, options, append([]gopacket.SerializableLayer{link, ip}, rest...)...))
	return buffer.Bytes()
}

func TestAppendRefusal(t *testing.T) {
	const client4, server4, client6, server6 = "10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"
	const tcp, udp, icmp4, icmp6 = layers.IPProtocolTCP, layers.IPProtocolUDP, layers.IPProtocolICMPv4, layers.IPProtocolICMPv6
	call := func(source, destination string, protocol layers.IPProtocol, rest ...gopacket.SerializableLayer) []byte {
		return frameOf(t, clientMAC, serverMAC, source, destination, protocol, rest...)
	}
	answer := func(source, destination string, protocol layers.IPProtocol, rest ...gopacket.SerializableLayer) []byte {
		return frameOf(t, serverMAC, clientMAC, source, destination, protocol, rest...)
	}
	syn := &layers.TCP{SrcPort: 4711, DstPort: 80, Seq: 41, SYN: true}
	reset := &layers.TCP{SrcPort: 80, DstPort: 4711, Ack: 42, RST: true, ACK: true}
	datagram := &layers.UDP{SrcPort: 4711, DstPort: 53}
	udp4, udp6 := call(client4, server4, udp, datagram), call(client6, server6, udp, datagram)
	prohibited4 := &layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(layers.ICMPv4TypeDestinationUnreachable, layers.ICMPv4CodeCommAdminProhibited)}
	prohibited6 := &layers.ICMPv6{TypeCode: layers.CreateICMPv6TypeCode(layers.ICMPv6TypeDestinationUnreachable, layers.ICMPv6CodeAdminProhibited)}
	for name, test := range map[string]struct{ frame, want []byte }{
		"SYN":            {call(client4, server4, tcp, syn), answer(server4, client4, tcp, reset)[:54]}, // without padding
		"IPv6 SYN":       {call(client6, server6, tcp, syn), answer(server6, client6, tcp, reset)},
		"UDP":            {udp4, answer(server4, client4, icmp4, prohibited4, gopacket.Payload(udp4[14:42]))},
		"IPv6 UDP":       {udp6, answer(server6, client6, icmp6, prohibited6, gopacket.Payload(append(make([]byte, 4), udp6[14:]...)))},
		"reset":          {call(client4, server4, tcp, reset), nil},
		"SYN and ACK":    {call(client6, server6, tcp, &layers.TCP{SYN: true, ACK: true}), nil},
		"multicast":      {call(client4, "224.0.0.251", udp, datagram), nil},
		"IPv6 multicast": {call(client6, "ff02::fb", udp, datagram), nil},
		"ICMP error":     {call(client4, server4, icmp4, prohibited4), nil},
		"ICMPv6 error":   {call(client6, server6, icmp6, prohibited6), nil},
	} {
		got, ok := AppendRefusal(nil, test.frame)
		require.Equal(t, test.want != nil, ok, name)
		require.Equal(t, test.want, got, name)
	}
}

// FuzzAppendRefusal checks that a refusal is never refused in turn.
func FuzzAppendRefusal(f *testing.F) {
	f.Add(frameOf(f, clientMAC, serverMAC, "10.0.0.1", "10.0.0.2", layers.IPProtocolTCP, &layers.TCP{SYN: true}))
	f.Add(frameOf(f, clientMAC, serverMAC, "fd00::1", "fd00::2", layers.IPProtocolUDP, &layers.UDP{}))
	f.Fuzz(func(t *testing.T, frame []byte) {
		refusal, _ := AppendRefusal(nil, frame)
		_, again := AppendRefusal(nil, refusal)
		require.False(t, again)
	})
}
