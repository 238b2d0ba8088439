package v2

import (
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/linktest"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// TestTooLong sends frames that are too long for the path: they are answered or arrive in fragments.
func TestTooLong(t *testing.T) {
	arp := make([]byte, 1600)
	arp[12], arp[13] = 8, 6
	v4, v4DF, v6 := linktest.IPFrame(t, 1600, false, false), linktest.IPFrame(t, 1600, false, true), linktest.IPFrame(t, 1600, true, false)
	tooManyTags := v4DF
	for range ether.MaxTags + 1 {
		tooManyTags = linktest.Tag(tooManyTags)
	}
	for name, c := range map[string]struct {
		data    []byte
		flooded bool
		want    link.Treatment
	}{
		"IPv4":                             {data: v4, want: link.SendFragments},
		"IPv4, flooded":                    {data: v4, flooded: true, want: link.SendFragments},
		"IPv4 with tag":                    {data: linktest.Tag(v4), want: link.SendFragments},
		"IPv4 not to be cut":               {data: v4DF, want: link.ReplyTooBig},
		"IPv4 not to be cut, with tag":     {data: linktest.Tag(v4DF), want: link.ReplyTooBig},
		"IPv4 not to be cut, with tags":    {data: linktest.Tag(linktest.Tag(v4DF)), want: link.ReplyTooBig},
		"IPv4 not to be cut, flooded":      {data: v4DF, flooded: true, want: link.SendWithoutDF},
		"IPv4 not to be cut, in many tags": {data: tooManyTags, want: link.SendWithoutDF},
		"IPv6":                             {data: v6, want: link.ReplyTooBig},
		"IPv6 with tag":                    {data: linktest.Tag(v6), want: link.ReplyTooBig},
		"IPv6, flooded":                    {data: v6, flooded: true, want: link.SendWithoutDF},
		"IPv6 with tag, flooded":           {data: linktest.Tag(v6), flooded: true, want: link.SendWithoutDF},
		"neither":                          {data: arp, want: link.SendWithoutDF},
		"the largest there is":             {data: make([]byte, udp.MaxDatagram-16-16-3-1), want: link.SendWithoutDF},
	} {
		t.Run(name, func(t *testing.T) {
			requireTreatment(t, overlay.Frame{Data: c.data, Src: linktest.A, Dst: linktest.B, Flooded: c.flooded}, c.want)
		})
	}
	e := newEnds(t, &[32]byte{1}, fastAES)
	require.Empty(t, e.send(overlay.Frame{Data: make([]byte, udp.MaxDatagram-16-16-3), Src: linktest.A, Dst: linktest.B}))
	require.EqualValues(t, 1, e.a.Status().Drops["too_big"])
}

// requireTreatment checks how a frame is treated that is too long.
func requireTreatment(t *testing.T, f overlay.Frame, way link.Treatment) {
	t.Helper()
	e := newEnds(t, &[32]byte{1}, fastAES)
	var answers []overlay.Frame
	e.a.Params.Receive = func(f []overlay.Frame) { answers = append(answers, f...) }
	short := overlay.Frame{Data: linktest.IPFrame(t, 100, false, true), Src: linktest.A, Dst: linktest.B}
	sent := e.send(short, f, short)
	got, _ := e.receive(t, sent...)
	at, v6, _ := ippacket.Find(f.Data)
	room := 1500 - 84 - ippacket.TagsLen(at)
	switch way {
	case link.ReplyTooBig:
		require.Len(t, got, 2)
		require.Len(t, answers, 1)
		require.Equal(t, f.Data[12:at], answers[0].Data[12:at])
		told, mtu := answers[0].Data[at:], 0
		mtu = int(binary.BigEndian.Uint16(told[ippacket.IPv4MinHeader+6:]))
		if v6 {
			mtu = int(binary.BigEndian.Uint32(told[ippacket.IPv6Header+4:]))
		}
		require.Equal(t, room, mtu)
	case link.SendFragments:
		require.Len(t, got, 4)
		for _, piece := range got[1:3] {
			require.Equal(t, f.Data[:at], piece[:at])
			require.LessOrEqual(t, len(piece), 1500-84+overlay.HeaderLen)
		}
	case link.SendWithoutDF:
		require.Len(t, got, 3)
		require.Equal(t, f.Data, got[1])
		require.False(t, e.conn.Written[1].DontFragment)
		require.True(t, e.conn.Written[0].DontFragment && e.conn.Written[2].DontFragment)
	}
}
