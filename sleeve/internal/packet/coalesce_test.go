package packet

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

// streamOf makes the segments of a TCP stream, with the given port.
func streamOf(t testing.TB, protocol overlay.Protocol, payload, size int, port byte) (frames []overlay.Frame) {
	f := linktest.GSOFrame(t, protocol, payload, size)
	l4 := int(f.Segments.Transport)
	f.Data[l4+1] = port
	f.Data[l4+13] = tcpACK | tcpPSH // neither FIN nor CWR
	for _, data := range linktest.Cut(t, f) {
		frames = append(frames, overlay.Frame{Data: data, Src: linktest.A, Dst: linktest.B})
	}
	return frames
}

// requireSame compares the segments of each stream.
func requireSame(t *testing.T, want []overlay.Frame, got []overlay.Frame) {
	t.Helper()
	streams := func(frames []overlay.Frame) map[byte][][]byte {
		out := map[byte][][]byte{}
		for _, f := range frames {
			for _, data := range linktest.Cut(t, f) {
				l4 := 34
				if data[12] == 0x86 {
					l4 = 54
				}
				out[data[l4+1]] = append(out[data[l4+1]], data)
			}
		}
		return out
	}
	require.Equal(t, streams(want), streams(got))
}

func TestCoalesce(t *testing.T) {
	c := NewCoalescer(1024)
	for _, protocol := range []overlay.Protocol{overlay.TCP4, overlay.TCP6} {
		whole := streamOf(t, protocol, 20000, 1300, 7)
		got := c.Coalesce(clone(whole))
		require.Len(t, got, 1)
		require.Equal(t, overlay.Segments{Protocol: protocol, Size: 1300, Transport: got[0].Segments.Transport}, got[0].Segments)
		requireSame(t, whole, got)

		long := streamOf(t, protocol, 65000, 1300, 7)
		more := streamOf(t, protocol, 5000, 1300, 7)
		require.Len(t, c.Coalesce(clone(append(long, more...))), 2, "no more than fits a packet, and nothing with another number")

		var mixed []overlay.Frame
		a, b := streamOf(t, protocol, 13000, 1300, 1), streamOf(t, protocol, 13000, 1300, 2)
		for i := range a {
			mixed = append(mixed, a[i], b[i])
		}
		got = c.Coalesce(clone(mixed))
		require.Len(t, got, 2, "two streams at once")
		requireSame(t, mixed, got)

		lost := append(append([]overlay.Frame{}, whole[:4]...), whole[6:]...)
		got = c.Coalesce(clone(lost))
		require.Len(t, got, 2)
		requireSame(t, lost, got)

		swapped := clone(whole)
		swapped[3], swapped[4] = swapped[4], swapped[3]
		got = c.Coalesce(clone(swapped))
		requireSame(t, swapped, got)
	}
}

// clone copies frames, since Coalesce changes them.
func clone(frames []overlay.Frame) []overlay.Frame {
	out := make([]overlay.Frame, len(frames))
	for i, f := range frames {
		f.Data = bytes.Clone(f.Data)
		out[i] = f
	}
	return out
}

// TestCoalesceRefuses changes a segment in one way: it is not joined to the segments before it.
func TestCoalesceRefuses(t *testing.T) {
	fix := func(f []byte) {
		ippacket.PutHeaderChecksum(f[14:34])
		binary.BigEndian.PutUint16(f[34+16:], 0)
		binary.BigEndian.PutUint16(f[34+16:], checksum.Final(checksum.Sum(f[34:], checksum.Sum(f[26:34], ippacket.ProtocolTCP)+uint32(len(f)-34))))
	}
	for name, change := range map[string]func(f *overlay.Frame){
		"TTL":              func(f *overlay.Frame) { f.Data[22]--; fix(f.Data) },
		"DSCP":             func(f *overlay.Frame) { f.Data[15] = 8; fix(f.Data) },
		"congestion":       func(f *overlay.Frame) { f.Data[15] = 3; fix(f.Data) },
		"identification":   func(f *overlay.Frame) { f.Data[18] ^= 1; fix(f.Data) },
		"fragment":         func(f *overlay.Frame) { f.Data[20] |= 0x20; fix(f.Data) },
		"IP checksum":      func(f *overlay.Frame) { f.Data[25] ^= 1 },
		"IP length":        func(f *overlay.Frame) { f.Data[17]--; fix(f.Data) },
		"padding":          func(f *overlay.Frame) { f.Data = append(f.Data, 0) },
		"acknowledgement":  func(f *overlay.Frame) { f.Data[45]++; fix(f.Data) },
		"window":           func(f *overlay.Frame) { f.Data[49]++; fix(f.Data) },
		"FIN":              func(f *overlay.Frame) { f.Data[47] |= 1; fix(f.Data) },
		"CWR":              func(f *overlay.Frame) { f.Data[47] |= 0x80; fix(f.Data) },
		"TCP checksum":     func(f *overlay.Frame) { f.Data[51] ^= 1 },
		"payload":          func(f *overlay.Frame) { f.Data[len(f.Data)-1] ^= 1 },
		"Ethernet address": func(f *overlay.Frame) { f.Data[5]++ },
		"source peer":      func(f *overlay.Frame) { f.Src++ },
		"longer": func(f *overlay.Frame) {
			f.Data = append(f.Data, 1)
			binary.BigEndian.PutUint16(f.Data[16:], uint16(len(f.Data)-14))
			fix(f.Data)
		},
	} {
		frames := streamOf(t, overlay.TCP4, 5000, 1000, 1)
		change(&frames[2])
		got := NewCoalescer(1024).Coalesce(clone(frames))
		require.GreaterOrEqual(t, len(got), 2, name)
		var first int
		for _, data := range linktest.Cut(t, got[0]) {
			first++
			require.NotEqual(t, frames[2].Data, data, name)
		}
		require.Equal(t, 2, first, name)
		var all [][]byte
		for _, f := range got {
			all = append(all, linktest.Cut(t, f)...)
		}
		for i := range frames {
			require.Equal(t, frames[i].Data, all[i], "%s, frame %d", name, i)
		}
	}
}

// TestCoalescePush: a segment with PSH ends a GSO frame.
func TestCoalescePush(t *testing.T) {
	frames := append(streamOf(t, overlay.TCP4, 3000, 1000, 1), streamOf(t, overlay.TCP4, 3000, 1000, 1)...)
	require.EqualValues(t, tcpPSH, frames[2].Data[47]&tcpPSH)
	got := NewCoalescer(1024).Coalesce(clone(frames))
	require.Len(t, got, 2)
	requireSame(t, frames, got)
}

// FuzzCoalesce coalesces and cuts streams with lost, repeated, reordered and damaged segments. The segments of a stream neither
// change nor lose their order.
func FuzzCoalesce(f *testing.F) {
	f.Add([]byte{0, 1, 2, 3, 64, 65, 66, 4, 5, 200, 7}, uint16(3))
	f.Add([]byte{0, 64, 1, 65, 2, 66, 3, 67, 128, 129, 130, 131}, uint16(0))
	f.Add([]byte{192, 193, 0, 194, 195, 1, 2}, uint16(0x0701))
	var pool []overlay.Frame
	for port, protocol := range []overlay.Protocol{overlay.TCP4, overlay.TCP4, overlay.TCP6} {
		pool = append(pool, streamOf(f, protocol, 64*300-port, 300, byte(10+port))...)
	}
	pool = append(pool, datagramsOf(f, overlay.UDP6, 64*300, 300)...)

	tcp, udp := NewCoalescer(1024), NewUDPCoalescer(anywhere)
	f.Fuzz(func(t *testing.T, order []byte, damage uint16) {
		var frames []overlay.Frame
		for _, i := range order[:min(len(order), 512)] {
			frames = append(frames, pool[int(i)%len(pool)])
		}
		frames = clone(frames)
		if len(frames) > 0 {
			data := frames[int(damage)%len(frames)].Data
			if at := int(damage>>4) % len(data); at > 54+2 {
				data[at] ^= byte(damage)
			}
		}
		requireSame(t, frames, tcp.Coalesce(clone(frames)))
		requireSame(t, frames, udp.Coalesce(clone(frames)))
	})
}

func TestCoalesceAllocatesNothing(t *testing.T) {
	c, frames := NewCoalescer(1024), streamOf(t, overlay.TCP4, 60000, 1300, 1)
	work := make([]overlay.Frame, len(frames))
	join := func() {
		copy(work, frames)
		if len(c.Coalesce(work)) != 1 {
			t.Fatal("not joined")
		}
	}
	join()
	require.Zero(t, testing.AllocsPerRun(100, join))
}

func anywhere(overlay.MAC) bool { return true }

func datagramsOf(t testing.TB, protocol overlay.Protocol, payload, size int) (frames []overlay.Frame) {
	for _, data := range linktest.Cut(t, linktest.GSOFrame(t, protocol, payload, size)) {
		frames = append(frames, overlay.Frame{Data: data})
	}
	return frames
}

func TestCoalesceUDP(t *testing.T) {
	c := NewUDPCoalescer(anywhere)
	check := func(frames []overlay.Frame, want int, why string) {
		t.Helper()
		got := c.Coalesce(clone(frames))
		require.Len(t, got, want, why)
		requireSame(t, frames, got)
	}

	for _, protocol := range []overlay.Protocol{overlay.UDP4, overlay.UDP6} {
		check(datagramsOf(t, protocol, 20000, 1200), 1, "the last datagram may be shorter")
		check(datagramsOf(t, protocol, 129*10, 10), 3, "the kernel takes 64 datagrams")
		check(datagramsOf(t, protocol, 300, 100)[:1], 1, "a single datagram")

		frames := datagramsOf(t, protocol, 5*100, 100)
		frames[2].Data[len(frames[2].Data)-1]++
		check(frames, 3, "a wrong checksum must not be repaired")

		frames = datagramsOf(t, protocol, 4*100, 100)
		other := streamOf(t, overlay.TCP4, 100, 100, 9)[0]
		check([]overlay.Frame{frames[0], frames[1], other, frames[2], frames[3]}, 3, "other frames are not overtaken")
	}
}

func TestCoalesceUDPAsksAboutBursts(t *testing.T) {
	var asked []overlay.MAC
	c := NewUDPCoalescer(func(dst overlay.MAC) bool {
		asked = append(asked, dst)
		return false
	})
	frames := datagramsOf(t, overlay.UDP4, 2*100, 100)

	c.Coalesce(clone(frames[:1]))
	require.Empty(t, asked, "a single datagram is no burst")

	require.Equal(t, frames, c.Coalesce(clone(frames)))
	require.Equal(t, []overlay.MAC{{2, 0, 0, 0, 0, 2}}, asked)
}
