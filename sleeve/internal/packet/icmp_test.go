package packet

import (
	"encoding/binary"
	"testing"

	"github.com/google/gopacket"
	"github.com/google/gopacket/layers"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// packetVectors has the test vectors of docs/protocol/weavenet-sleeve.md that are about IP packets.
type packetVectors struct {
	ICMP []struct {
		Name   string
		MTU    int               `json:"overlay_mtu"`
		Head   linktest.HexBytes `json:"oversize_frame_first_100"`
		Length int               `json:"oversize_frame_length"`
		Reply  linktest.HexBytes `json:"reply_frame"`
	} `json:"icmp_frag_needed"`
	Fragmentation []struct {
		Name     string
		MTU      int
		Frame    linktest.HexBytes
		Segments []linktest.HexBytes
	} `json:"inner_fragmentation"`
}

func loadPacketVectors(t testing.TB) (v packetVectors) {
	t.Helper()
	linktest.ReadVectors(t, "sleeve.json", &v)
	return v
}

func TestVectorInnerFragmentation(t *testing.T) {
	for _, c := range loadPacketVectors(t).Fragmentation {
		f, ok := ippacket.NewFragmenter(c.Frame, c.MTU)
		require.True(t, ok, c.Name)
		for _, want := range c.Segments {
			got, more := f.AppendNext(nil)
			require.True(t, more, c.Name)
			require.EqualValues(t, want, got, c.Name)
		}
		_, more := f.AppendNext(nil)
		require.False(t, more)
	}
}

func TestFragmentsRefuse(t *testing.T) {
	good := linktest.IPFrame(t, 1014, false, false)
	spoil := func(f func(b []byte)) []byte {
		b := append([]byte(nil), good...)
		f(b)
		return b
	}
	for name, b := range map[string][]byte{
		"longer than the frame":   spoil(func(b []byte) { binary.BigEndian.PutUint16(b[16:], 1001) }),
		"shorter than its header": spoil(func(b []byte) { binary.BigEndian.PutUint16(b[16:], 19) }),
		"beyond the largest":      spoil(func(b []byte) { binary.BigEndian.PutUint16(b[20:], 0x1fff) }),
		"not IPv4":                spoil(func(b []byte) { b[14] = 0x65 }),
	} {
		_, ok := ippacket.NewFragmenter(b, 500)
		require.False(t, ok, name)
	}
	_, ok := ippacket.NewFragmenter(good, 27)
	require.False(t, ok, "no room for eight bytes")
	f, ok := ippacket.NewFragmenter(spoil(func(b []byte) { binary.BigEndian.PutUint16(b[16:], 0) }), 500)
	require.True(t, ok, "length zero stands for all there is")
	payload := 0
	for b, more := f.AppendNext(nil); more; b, more = f.AppendNext(nil) {
		payload += int(binary.BigEndian.Uint16(b[16:])) - ippacket.IPv4MinHeader
	}
	require.Equal(t, 980, payload)
}

func TestVectorFragmentationNeeded(t *testing.T) {
	for _, c := range loadPacketVectors(t).ICMP {
		frame := make([]byte, c.Length)
		n := copy(frame, c.Head)
		for i := range frame[n:] {
			frame[n+i] = frame[n-1] + byte(i+1)
		}
		got, ok := ippacket.AppendTooBig(nil, frame, c.MTU)
		require.True(t, ok, c.Name)
		require.EqualValues(t, c.Reply, got, c.Name)
	}
}

func TestPacketTooBig(t *testing.T) {
	frame := linktest.IPFrame(t, 3000, true, false)
	got, ok := ippacket.AppendTooBig(nil, frame, 1400)
	require.True(t, ok)
	require.Len(t, got, overlay.HeaderLen+ippacket.MinIPv6MTU)
	packet := gopacket.NewPacket(got, layers.LayerTypeEthernet, gopacket.Default)
	ip := packet.Layer(layers.LayerTypeIPv6).(*layers.IPv6)
	icmp := packet.Layer(layers.LayerTypeICMPv6).(*layers.ICMPv6)
	require.Equal(t, layers.CreateICMPv6TypeCode(layers.ICMPv6TypePacketTooBig, 0), icmp.TypeCode)
	require.Equal(t, frame[22:38], []byte(ip.DstIP))
	require.Equal(t, frame[38:54], []byte(ip.SrcIP))
	require.Equal(t, frame[6:12], got[0:6])
	require.EqualValues(t, 1400, binary.BigEndian.Uint32(got[58:]))
	require.Equal(t, frame[14:14+1232], got[62:])

	want := icmp.Checksum // and once more, by another hand
	require.NoError(t, icmp.SetNetworkLayerForChecksum(ip))
	buf := gopacket.NewSerializeBuffer()
	require.NoError(t, gopacket.SerializeLayers(buf, gopacket.SerializeOptions{ComputeChecksums: true}, icmp, gopacket.Payload(icmp.Payload)))
	require.Equal(t, want, icmp.Checksum)
}

func TestTooBigStaysSilent(t *testing.T) {
	v4, v6 := linktest.IPFrame(t, 2000, false, true), linktest.IPFrame(t, 2000, true, false)
	change := func(b []byte, f func(b []byte)) []byte {
		b = append([]byte(nil), b...)
		f(b)
		return b
	}
	for name, b := range map[string][]byte{
		"to a group address":     change(v4, func(b []byte) { b[0] = 1 }),
		"to a multicast host":    change(v4, func(b []byte) { b[30] = 224 }),
		"from nowhere":           change(v4, func(b []byte) { b[26] = 0 }),
		"a later fragment":       change(v4, func(b []byte) { b[21] = 1 }),
		"an ICMP error":          change(v4, func(b []byte) { b[23], b[34] = 1, 3 }),
		"no payload to quote":    v4[:40],
		"IPv6 to a group":        change(v6, func(b []byte) { b[38] = 0xff }),
		"IPv6 from a group":      change(v6, func(b []byte) { b[22] = 0xff }),
		"IPv6 from nowhere":      change(v6, func(b []byte) { clear(b[22:38]) }),
		"an ICMPv6 error":        change(v6, func(b []byte) { b[20], b[54] = 58, 2 }),
		"an ICMPv6 without type": change(v6, func(b []byte) { b[20] = 58 })[:54],
		"ARP":                    change(v4, func(b []byte) { b[13] = 6 }),
		"no header":              v4[:10],
	} {
		_, ok := ippacket.AppendTooBig(nil, b, 1400)
		require.False(t, ok, name)
	}
	for name, b := range map[string][]byte{
		"ping":   change(v4, func(b []byte) { b[23], b[34] = 1, 8 }),
		"ping 6": change(v6, func(b []byte) { b[20], b[54] = 58, 128 }),
	} {
		_, ok := ippacket.AppendTooBig(nil, b, 1400)
		require.True(t, ok, name)
	}
}

func FuzzTooBig(f *testing.F) {
	f.Add(linktest.IPFrame(f, 2000, false, true), 1438)
	f.Add(linktest.IPFrame(f, 2000, true, true), 1280)
	f.Add(linktest.Tag(linktest.IPFrame(f, 2000, false, false)), 1400)
	f.Add(linktest.Tag(linktest.Tag(linktest.IPFrame(f, 2000, true, false))), 1400)
	for _, c := range loadPacketVectors(f).Fragmentation {
		f.Add([]byte(c.Frame), c.MTU)
	}
	f.Fuzz(func(t *testing.T, frame []byte, mtu int) {
		if mtu < 68 || mtu > ippacket.MaxIP || len(frame) > udp.MaxDatagram {
			return
		}
		if reply, ok := ippacket.AppendTooBig(nil, frame, mtu); ok && len(reply) > overlay.HeaderLen+ether.MaxTags*ether.TagLen+ippacket.MinIPv6MTU {
			t.Fatal("reply too long")
		}
	})
}
