package packet

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

func TestHashIPv6Fragments(t *testing.T) {
	whole := linktest.GSOFrame(t, overlay.UDP6, 100, 100).Data
	fragment := func(offset, id byte) FlowHash {
		f := slices.Concat(whole[:54], []byte{ippacket.ProtocolUDP, 0, offset, 1, 0, 0, 0, id}, whole[54+int(offset):])
		f[20] = 44
		return HashFlow(f, 1)
	}
	first, later := fragment(0, 1), fragment(8, 1)
	require.True(t, first.Fragment && first.First && later.Fragment && !later.First)
	require.Equal(t, HashFlow(whole, 1).Flow, first.Flow)
	require.Equal(t, HashFlow(whole, 1).Hosts, later.Hosts)
	require.Equal(t, first.Datagram, later.Datagram)
	require.NotEqual(t, first.Datagram, fragment(8, 2).Datagram)
}

func TestHashEnvelopes(t *testing.T) {
	hash := func(payload ...byte) uint32 {
		return HashFlow(append([]byte(ether.EnvelopeHeader), payload...), 1).Flow
	}
	require.Equal(t, hash(0, 1, 0x02, 7), hash(9, 9, 0x12, 8), "without labels, a session is one flow")
	require.Equal(t, hash(0, 1, Labelled|0x02, 7), hash(9, 9, Labelled|0x12, 7))
	require.NotEqual(t, hash(0, 1, Labelled|0x02, 7), hash(0, 1, Labelled|0x02, 8))
}

func FuzzHashFlow(f *testing.F) {
	f.Add(linktest.GSOFrame(f, overlay.TCP4, 10, 10).Data)
	f.Add(linktest.Tag(linktest.GSOFrame(f, overlay.UDP6, 10, 10).Data))
	f.Add([]byte(ether.EnvelopeHeader + "\x00\x01\x81\x07"))
	f.Fuzz(func(t *testing.T, frame []byte) {
		h := HashFlow(frame, 1)
		require.True(t, h.Fragment || !h.First)
	})
}
