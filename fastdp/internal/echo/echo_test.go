package echo

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
)

var echoSelf, echoPeer = overlay.MAC{0x0e, 0x6f, 0x77, 0, 0, 1}, overlay.MAC{0x0e, 0x6f, 0x77, 0, 0, 2}

func TestEchoFollowsTheKernel(t *testing.T) {
	now := time.Unix(1, 0)
	e := NewTest(echoSelf, echoPeer, now)
	require.False(t, e.Forwards() || e.Failed(), "there is no evidence yet")
	for range 50 {
		now = e.Next()
		require.True(t, e.Frame(now.Add(time.Millisecond), e.Tick(now)))
		require.True(t, e.Forwards())
	}
	powerCut := now
	for e.Forwards() {
		now = e.Next()
		e.Tick(now)
	}
	require.Less(t, now.Sub(powerCut), 700*time.Millisecond)
	require.True(t, e.Failed())

	now = e.Next()
	require.True(t, e.Frame(now.Add(time.Millisecond), e.Tick(now)))
	require.True(t, e.Forwards(), "the partition has healed")
}

func TestEchoAcceptsOnlyItsOwnFrames(t *testing.T) {
	now := time.Unix(1, 0)
	e := NewTest(echoSelf, echoPeer, now)
	frame := e.Tick(now)
	for at := 2 * len(echoSelf); at <= sentAt; at++ {
		changed := slices.Clone(frame)
		changed[at] ^= 1
		require.False(t, e.Frame(now, changed), "byte %d", at)
	}
	require.False(t, e.Frame(now.Add(time.Minute), frame), "too old")
	require.False(t, e.Forwards())
}

func FuzzEcho(f *testing.F) {
	now := time.Unix(1, 0)
	f.Add(NewTest(echoSelf, echoPeer, now).Tick(now))
	f.Fuzz(func(t *testing.T, frame []byte) {
		require.False(t, NewTest(echoSelf, echoPeer, now).Frame(now, frame), "the token cannot be guessed")
	})
}
