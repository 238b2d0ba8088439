package fq

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

func TestQueueDoesNotAllocate(t *testing.T) {
	var q Queue
	source := &Source{Forward: func([]overlay.Frame) {}, Counters: new(Counters)}
	batch := []overlay.Frame{linktest.GSOFrame(t, overlay.TCP4, 60000, 1300)}
	for i := range 63 {
		batch = append(batch, udpFrame(make([]byte, 100+20*i), uint16(i%4), 0, uint8(i%2*ect0)))
	}
	now := time.Unix(1, 0)
	overload := func() {
		now = now.Add(time.Millisecond)
		q.Admit(true)
		q.Add(now, source, batch)
		q.Serve(now)
	}
	for range 1000 {
		overload()
	}
	before := source.Counters.Status()
	if allocs := testing.AllocsPerRun(1000, overload); !linktest.RaceDetector {
		require.Zero(t, allocs)
	}
	after := source.Counters.Status()
	require.True(t, after.Marked > before.Marked && after.Dropped > before.Dropped && after.Overflows > before.Overflows, after)
}

// TestFragmentsStayInOrder: a flow's whole packets do not overtake its fragments, although these have no ports.
func TestFragmentsStayInOrder(t *testing.T) {
	var q Queue
	var got []uint32
	source := &Source{Counters: new(Counters), Forward: func(frames []overlay.Frame) {
		for _, f := range frames {
			got = append(got, seqOf(f))
		}
	}}
	const moreFragments = 0x2000
	for seq := range uint32(300) {
		f := udpFrame(make([]byte, 1400), 7, seq, 0)
		binary.BigEndian.PutUint16(f.Data[18:], uint16(seq/3))
		binary.BigEndian.PutUint16(f.Data[20:], []uint16{moreFragments, 170, 0}[seq%3])
		if seq%3 == 1 {
			f.Data[34] = byte(seq) // payload where the ports would be
		}
		q.Add(time.Time{}, source, []overlay.Frame{f})
	}
	for !q.Empty() {
		q.Serve(time.Time{})
	}
	require.Len(t, got, 300)
	require.True(t, slices.IsSorted(got), got)
}

// TestBacklogBeginsBetweenFragments: a first fragment is forwarded directly, and the rest of its packet has
// to wait. Nothing that an earlier backlog has left behind may let the flow's next packet overtake that rest.
func TestBacklogBeginsBetweenFragments(t *testing.T) {
	const moreFragments, laterOffset = 0x2000, 170
	const port, otherPort, id = 7, 8, 99
	packet := func(port, id, field uint16, seq uint32) overlay.Frame {
		f := udpFrame(make([]byte, 1400), port, seq, 0)
		binary.BigEndian.PutUint16(f.Data[18:], id)
		binary.BigEndian.PutUint16(f.Data[20:], field)
		return f
	}
	repeat := func(n int, f overlay.Frame) []overlay.Frame { return slices.Repeat([]overlay.Frame{f}, n) }
	for name, earlier := range map[string][]overlay.Frame{
		"the flow is still listed":     repeat(sparseFrames, packet(port, 0, 0, 0)),
		"another flow had the same ID": repeat(1, packet(otherPort, id, moreFragments, 0)),
	} {
		q := Queue{classifier: classifier{seed: 1}}
		var got []uint32
		source := &Source{Counters: new(Counters), Forward: func(frames []overlay.Frame) {
			for _, f := range frames {
				if seq := seqOf(f); seq != 0 {
					got = append(got, seq)
				}
			}
		}}
		backlog := func(frames []overlay.Frame) {
			q.Admit(true)
			q.Add(time.Time{}, source, frames)
			for !q.Empty() {
				q.Serve(time.Time{})
			}
		}
		backlog(earlier)
		require.False(t, q.Admit(false), "the first fragment is forwarded directly")
		backlog(append(repeat(20, packet(otherPort, 0, 0, 0)), packet(port, id, laterOffset, 1), packet(port, 0, 0, 2)))
		assert.Equal(t, []uint32{1, 2}, got, name)
	}
}

// TestInterleavedFragments: a fragment finds its flow although many other packets began in between.
func TestInterleavedFragments(t *testing.T) {
	const moreFragments, laterOffset = 0x2000, 170
	c := classifier{seed: 1}
	fragment := func(id, field uint16) uint32 {
		f := udpFrame(make([]byte, 100), id, 0, 0)
		binary.BigEndian.PutUint16(f.Data[18:], id)
		binary.BigEndian.PutUint16(f.Data[20:], field)
		return c.hash(&f)
	}
	var flows [200]uint32
	for id := range flows {
		flows[id] = fragment(uint16(id), moreFragments)
	}
	for id, flow := range flows {
		require.Equal(t, flow, fragment(uint16(id), laterOffset), id)
	}
}

func TestDropLastSegment(t *testing.T) {
	for _, protocol := range []overlay.Protocol{overlay.TCP4, overlay.TCP6} {
		for _, payload := range []int{1301, 2600, 2601, 60000} {
			f := linktest.GSOFrame(t, protocol, payload, 1300)
			want := linktest.Cut(t, f)
			require.True(t, dropLastSegment(&f))
			require.Equal(t, want[:len(want)-1], linktest.Cut(t, f))
		}
		single := linktest.GSOFrame(t, protocol, 1300, 1300)
		require.False(t, dropLastSegment(&single))
	}
}

// TestCoDel: signals begin after the delay has been above target for an interval, and then follow each
// other at interval divided by the square root of their number.
func TestCoDel(t *testing.T) {
	var c codel
	var at []int
	for ms := range 400 {
		if c.signal(new(cpuTuning()), time.UnixMilli(int64(ms)), target, false) {
			at = append(at, ms)
		}
	}
	require.Equal(t, []int{100, 200, 271, 329, 379}, at)
	require.False(t, c.signal(new(cpuTuning()), time.UnixMilli(500), target-1, false))
	require.False(t, c.signal(new(cpuTuning()), time.UnixMilli(501), target, false), "a new interval begins")
}
