package nftacl

import (
	"net/netip"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
)

func packet(t testing.TB, parts ...gopacket.SerializableLayer) []byte {
	buf := gopacket.NewSerializeBuffer()
	require.NoError(t, gopacket.SerializeLayers(buf, gopacket.SerializeOptions{FixLengths: true}, parts...))
	return buf.Bytes()
}

func TestParsePacket(t *testing.T) {
	a4, b4, a6, b6 := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::1"), netip.MustParseAddr("fd00::2")
	v4 := func(p layers.IPProtocol) *layers.IPv4 {
		return &layers.IPv4{Version: 4, IHL: 5, Protocol: p, SrcIP: a4.AsSlice(), DstIP: b4.AsSlice()}
	}
	v6 := &layers.IPv6{Version: 6, NextHeader: layers.IPProtocolTCP, SrcIP: a6.AsSlice(), DstIP: b6.AsSlice()}
	syn := &layers.TCP{SrcPort: 4711, DstPort: 80, SYN: true}
	for _, test := range []struct {
		packet []byte
		want   allow.Connection
		source uint16
		ok     bool
	}{
		{packet(t, v4(layers.IPProtocolTCP), syn), allow.Connection{Source: a4, Destination: b4, Protocol: allow.TCP, Port: 80}, 4711, true},
		{packet(t, v6, syn), allow.Connection{Source: a6, Destination: b6, Protocol: allow.TCP, Port: 80}, 4711, true},
		{packet(t, v4(layers.IPProtocolUDP), &layers.UDP{SrcPort: 9, DstPort: 53}), allow.Connection{Source: a4, Destination: b4, Protocol: allow.UDP, Port: 53}, 9, true},
		{packet(t, v4(layers.IPProtocolICMPv4), gopacket.Payload("12345678")), allow.Connection{Source: a4, Destination: b4, Protocol: 1}, 0, true},
		{packet(t, v4(layers.IPProtocolTCP), &layers.TCP{ACK: true}), allow.Connection{}, 0, false},
		{[]byte{0x45}, allow.Connection{}, 0, false},
		{nil, allow.Connection{}, 0, false},
	} {
		c, source, ok := parsePacket(test.packet)
		require.Equal(t, test.ok, ok, "%x", test.packet)
		if ok {
			require.Equal(t, test.want, c)
			require.Equal(t, test.source, source)
		}
	}
}

func FuzzParsePacket(f *testing.F) {
	f.Add(packet(f, &layers.IPv6{Version: 6, SrcIP: make([]byte, 16), DstIP: make([]byte, 16)}, gopacket.Payload("\x2c\xff000000\x3c\x00000000")))
	f.Fuzz(func(t *testing.T, b []byte) {
		if c, _, ok := parsePacket(b); ok && (!c.Source.IsValid() || !c.Destination.IsValid()) {
			t.Errorf("%v without addresses", c)
		}
	})
}
