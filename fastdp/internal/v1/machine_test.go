package v1

import (
	"encoding/hex"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

func newPair() *testbed.Wire { return testbed.NewWire(New(7, 1376), New(7, 1400)) }

// TestHeartbeats follows section 5.4 of docs/protocol/weavenet-fastdp.md.
func TestHeartbeats(t *testing.T) {
	w := newPair()
	w.Run(t, time.Second)
	for i := range 2 {
		require.Equal(t, []overlay.EventKind{overlay.Established}, w.Events(i))
		require.Equal(t, []int{1376, 1400}[i], w.Ends[i].Link().MTU)
	}
	w.Sent = [2]int{}
	w.Run(t, time.Minute)
	require.Equal(t, [2]int{6, 6}, w.Sent, "one heartbeat every 10 s")
	require.Empty(t, w.Events(0))

	w.Lose = func(from, _ int) bool { return from == 0 }
	w.Run(t, 15*time.Second)
	require.Empty(t, w.Events(1), "not before 25 s without one")
	w.Run(t, 10*time.Second)
	require.Equal(t, []overlay.EventKind{overlay.OnHold}, w.Events(1), "the one that hears nothing")
	require.ErrorIs(t, w.Ends[1].Link().Err, errNoHeartbeat)
	require.Empty(t, w.Events(0), "the other hears still")

	w.Lose = func(int, int) bool { return false }
	w.Run(t, 10*time.Second)
	require.Equal(t, []overlay.EventKind{overlay.Healthy}, w.Events(1))
	require.NoError(t, w.Ends[1].Link().Err)
}

func TestHeartbeatsWithoutAck(t *testing.T) {
	w := newPair()
	w.Lose = func(int, int) bool { return true }
	w.Run(t, 24900*time.Millisecond)
	require.Equal(t, [2]int{50, 50}, w.Sent, "one every 500 ms")
	w.Sent = [2]int{}
	w.Run(t, time.Minute)
	require.InDelta(t, 7, w.Sent[0], 1, "one every 10 s after that")
	require.Equal(t, []overlay.EventKind{overlay.OnHold}, w.Events(0))
	w.Lose = func(int, int) bool { return false }
	w.Run(t, 11*time.Second)
	require.Equal(t, []overlay.EventKind{overlay.Healthy, overlay.Established}, w.Events(0), "it is never too late")
}

// TestHeartbeatVectors compares the frames with those of Weave Net.
func TestHeartbeatVectors(t *testing.T) {
	for _, c := range testbed.ReadVectors(t).Heartbeat.Cases {
		uid, err := strconv.ParseUint(c.UID, 16, 64)
		require.NoError(t, err)
		life := New(uid, c.MTU)
		testbed.Start(life, testbed.Epoch)
		acts := life.Effects(nil)
		require.Len(t, acts, 1)
		frame := acts[0].Frame
		require.Len(t, frame, c.Length)
		require.Equal(t, c.Head, hex.EncodeToString(frame[:24]))
		require.Equal(t, make([]byte, c.Length-24), frame[24:])
		got, ok := link.ParseHeartbeat(frame)
		require.True(t, ok)
		require.Equal(t, uid, got)

	}
}

func TestControlVectors(t *testing.T) {
	for _, c := range testbed.ReadVectors(t).Control.Cases {
		life := New(1, 576)
		testbed.Start(life, testbed.Epoch)
		life.Effects(nil)
		life.Frame(testbed.Epoch, link.AppendHeartbeat(nil, 1, 590))
		acts := life.Effects(nil)
		require.Len(t, acts, 1)
		require.Equal(t, link.SendControl, acts[0].Kind)
		message := append([]byte{vswitch.ControlTag, c.Index, acts[0].Tag}, acts[0].Payload...)
		require.Equal(t, c.Message, hex.EncodeToString(message))
	}
}
