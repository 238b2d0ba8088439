package fq

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/linktest"
)

func takeTurn(q *Queue, now time.Time, bytes int) {
	q.Take(now, bytes)
	q.Forward()
	q.Release()
}

// TestUplinkSplitsGSOFrames checks that the parts of a GSO frame are short, and yield the same segments
// as the whole frame.
func TestUplinkSplitsGSOFrames(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		rate := int64(64_000) << random.IntN(16)
		protocol := overlay.TCP4 + overlay.Protocol(random.IntN(4))
		frame := linktest.GSOFrame(t, protocol, 1500+random.IntN(63000), 500+random.IntN(900))

		var got [][]byte
		source := &Source{Counters: new(Counters), Forward: func(parts []overlay.Frame) {
			for _, part := range parts {
				require.LessOrEqual(t, len(part.Data), max(fullFrame, int(rate/8/1000)), "one frame, or one millisecond")
				got = append(got, linktest.Cut(t, part)...)
			}
		}}
		q := ForUplink(rate)
		q.Add(time.Time{}, source, []overlay.Frame{frame})
		for !q.Empty() {
			takeTurn(q, time.Time{}, 1)
		}

		require.Equal(t, linktest.Cut(t, frame), got)
		require.Zero(t, q.buffers.used)
	}
}

// TestSlowUplinkHasNoFalseCongestion keeps a second frame waiting behind each frame, as a TCP stream
// must in order to fill an uplink. At 64 kbit/s, that frame waits for 40 times CoDel's usual target.
func TestSlowUplinkHasNoFalseCongestion(t *testing.T) {
	const frameTime = 200 * time.Millisecond
	q := ForUplink(64_000)
	source := &Source{Counters: new(Counters), Forward: func([]overlay.Frame) {}}
	frames := []overlay.Frame{udpFrame(make([]byte, fullFrame), 1, 0, 0)}
	now := time.Unix(1, 0)
	run := func() {
		for range 100 {
			now = now.Add(frameTime)
			q.Add(now, source, frames)
			takeTurn(q, now, 1)
		}
	}

	q.Add(now, source, frames)
	run()
	require.Zero(t, source.Counters.Status())

	q.Add(now, source, frames)
	run()
	require.NotZero(t, source.Counters.Status().Dropped, "a longer backlog is congestion")
}

func TestUplinkQueueIsBoundedAndDoesNotAllocate(t *testing.T) {
	q := ForUplink(1_000_000)
	source := &Source{Counters: new(Counters), Forward: func([]overlay.Frame) {}}
	frames := []overlay.Frame{linktest.GSOFrame(t, overlay.TCP4, 60000, 1300)}
	now := time.Unix(1, 0)
	overload := func() {
		now = now.Add(10 * time.Millisecond)
		q.Add(now, source, frames)
		takeTurn(q, now, 1250)
	}

	for range 100 {
		overload()
		require.LessOrEqual(t, q.buffers.used, minUplinkMemory)
	}
	require.NotZero(t, source.Counters.Status().Overflows)
	if allocs := testing.AllocsPerRun(100, overload); !linktest.RaceDetector {
		require.Zero(t, allocs)
	}
}
