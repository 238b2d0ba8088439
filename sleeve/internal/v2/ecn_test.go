package v2

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
	"github.com/overweave/overweave/sleeve/internal/packet"
)

const dscp = 46 << 2 // EF

// TestClasses checks the outer headers: a datagram has the traffic class of its content, without ECN if the remote does not
// evaluate it.
func TestClasses(t *testing.T) {
	for _, abilities := range []byte{fastAES, fastAES | evaluatesECN} {
		e := newEnds(t, &[32]byte{1}, abilities)
		var frames []overlay.Frame
		for _, class := range []uint8{0, 0, dscp | 2, dscp | 2, 3, 0} {
			frames = append(frames, overlay.Frame{Data: linktest.ClassFrame(t, class == 3, class, 0), Src: linktest.A, Dst: linktest.B})
		}
		arp := overlay.Frame{Data: append(make([]byte, 12), 8, 6, 0, 1), Src: linktest.A, Dst: linktest.B}
		super := linktest.GSOFrame(t, overlay.TCP4, 3000, 1000)
		super.Data[15] = 2
		e.send(append(frames, arp, super, frames[0])...)
		var classes []uint8
		for _, m := range e.conn.Written {
			classes = append(classes, m.Class)
		}
		if abilities&evaluatesECN != 0 {
			require.Equal(t, []uint8{0, dscp | 2, 3, 0, 2, 2, 2, 0}, classes)
		} else {
			require.Equal(t, []uint8{0, dscp, 0, 0, 0, 0, 0}, classes, "frame 5 shares a datagram with the one before")
		}
	}
}

// TestMarkedSegments marks some segments of a GSO frame as congested: only their payload arrives marked.
func TestMarkedSegments(t *testing.T) {
	e := newEnds(t, &[32]byte{1}, fastAES|evaluatesECN)
	for _, protocol := range []overlay.Protocol{overlay.TCP4, overlay.TCP6, overlay.UDP4, overlay.UDP6} {
		f := linktest.GSOFrame(t, protocol, 9500, 1000)
		at := 14
		if protocol == overlay.TCP6 || protocol == overlay.UDP6 {
			f.Data[15] |= 2 << 4
		} else {
			f.Data[15] = 2
		}
		want := linktest.Cut(t, f)
		*e.received = nil
		for i, d := range e.send(f) {
			e.class = 2
			if i == 3 || i == 4 || i == 9 {
				e.class = packet.CE
			}
			e.reader.Datagram(linktest.AddrA, e.class, d)
		}
		e.reader.Flush()
		require.Len(t, *e.received, 4, "0 to 2, 3 and 4, 5 to 8, 9")
		var got [][]byte
		for _, f := range *e.received {
			got = append(got, linktest.Cut(t, f)...)
		}
		require.Len(t, got, len(want))
		for i := range want {
			if i == 3 || i == 4 || i == 9 {
				require.True(t, packet.Decapsulate(want[i], packet.CE))
			}
			require.Equal(t, want[i], got[i], "segment %d", i)
			requireChecksum4(t, got[i][at:])
		}
	}
	e.class = packet.CE
	deaf := overlay.Frame{Data: linktest.ClassFrame(t, false, 0, 0), Src: linktest.A, Dst: linktest.B}
	for _, d := range append(e.send(deaf), e.send(linktest.GSOFrame(t, overlay.TCP4, 3000, 1000))...) {
		e.reader.Datagram(linktest.AddrA, e.class, d)
	}
	e.reader.Flush()
	require.EqualValues(t, 2, e.b.Status().Drops["congested"], "a frame, and a GSO frame")
	require.Empty(t, e.a.Status().Drops)
}

// requireChecksum4 checks the header of a packet if it is IPv4.
func requireChecksum4(t *testing.T, ip []byte) {
	t.Helper()
	if ip[0]>>4 == 4 {
		require.Zero(t, checksum.Final(checksum.Sum(ip[:20], 0)))
	}
}
