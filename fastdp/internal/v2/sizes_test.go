package v2

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
)

// A fastPair is two ends with fast failover, which counts the long frames of the first end.
type fastPair struct {
	*testbed.Wire
	machine *Machine
	long    int
	limit   int // the longest frame that passes
}

func newFastPair(t *testing.T) *fastPair {
	p := &fastPair{machine: New(7, 1376, true), limit: maxProbe}
	p.Wire = testbed.NewWire(p.machine, New(7, 1376, true))
	p.Lose = func(from, length int) bool {
		if from == 0 && length > MinProbe {
			p.long++
		}
		return length > p.limit
	}

	p.Run(t, 5*time.Second)
	require.Equal(t, []overlay.EventKind{overlay.Established}, p.Events(0))
	p.long = 0
	return p
}

// carry lets the first end send frames for some sweeps of five seconds.
func (p *fastPair) carry(t *testing.T, sweeps int, frames, bytes uint64) {
	for range sweeps {
		p.machine.Carried(p.machine.sizes.sent+bytes, 0)
		p.machine.Used(p.Now, frames, 7500*time.Millisecond)
		p.Run(t, 5*time.Second)
	}
}

func TestIdleTunnelSendsOnlyShortProbes(t *testing.T) {
	p := newFastPair(t)
	p.Run(t, 10*time.Minute)

	require.Zero(t, p.long)
	require.Len(t, p.Results[0], 1, "no further self-test")
}

func TestDeadTunnelSendsOnlyShortProbes(t *testing.T) {
	p := newFastPair(t)
	p.limit = 0
	p.Run(t, 10*time.Minute)

	require.Zero(t, p.long)
}

func TestTrafficRevealsSmallMTU(t *testing.T) {
	p := newFastPair(t)
	p.limit = 1000 + overlay.HeaderLen
	p.Run(t, time.Minute)
	require.Empty(t, p.Events(0))

	p.machine.Used(p.Now, 1, 7500*time.Millisecond)
	p.Run(t, 700*time.Millisecond)
	require.Equal(t, []overlay.EventKind{overlay.OnHold}, p.Events(0))

	p.Run(t, time.Minute)
	require.ErrorContains(t, p.machine.Err, "up to 1000 bytes")
}

func TestFullProbesFollowTheTraffic(t *testing.T) {
	fullPerMinute := func(rest time.Duration, frames, bytes uint64) int {
		p := newFastPair(t)
		p.machine.Rest(p.Now, rest)
		p.carry(t, 120, frames, bytes)

		p.long = 0
		p.carry(t, 12, frames, bytes)
		return p.long
	}

	require.InDelta(t, 300, fullPerMinute(0, 1000, 1e6), 5, "a transfer")
	require.InDelta(t, 60, fullPerMinute(0, 10, 980), 10, "pings")
	require.InDelta(t, 300, fullPerMinute(25*time.Second, 1000, 1e6), 5, "a transfer from a leaf")
}

func TestLeafVerifiesMTUOnlyForLongFrames(t *testing.T) {
	p := newFastPair(t)
	p.machine.Rest(p.Now, 25*time.Second)
	p.limit = 1000 + overlay.HeaderLen

	p.carry(t, 60, 1, 98)
	require.Zero(t, p.long)
	require.Empty(t, p.Events(0))

	p.carry(t, 1, 1, 1200)
	require.Equal(t, []overlay.EventKind{overlay.OnHold}, p.Events(0))
}

func TestLightTrafficLeavesLeafAtRest(t *testing.T) {
	p := newFastPair(t)
	p.machine.Rest(p.Now, 25*time.Second)

	for range 4 {
		p.carry(t, 1, 20, 2000)
		require.False(t, p.machine.IsBusy(p.Now))
	}
}

// The kernel reports a flooded frame long before its bytes show in the counters.
func TestFloodVerifiesMTUInSparseMesh(t *testing.T) {
	p := newFastPair(t)
	p.machine.Rest(p.Now, 20*time.Second)

	p.machine.Sent()
	p.Run(t, time.Second)
	require.Equal(t, 1, p.long)
}
