package bridged

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
)

// countingKernel counts the frames to B, and remembers whether it is watching for first uses.
type countingKernel struct {
	kernel
	sent     uint64
	watching bool
}

func (k *countingKernel) read(bool) (reading, error) {
	sent := overlay.Counter{Frames: k.sent}
	k.sent = 0
	return reading{traffic: map[overlay.MAC]traffic{testbed.AtB: {sent: sent}}}, nil
}

func (k *countingKernel) write(want plan) (Snapshot, error) {
	k.watching = want.reportUse
	return Snapshot{Remote: want.remote, Receivers: map[uint16]int{pathToB.Port: 7}}, nil
}

func TestFullMeshWatchesOnlyWithoutTraffic(t *testing.T) {
	b, _ := established(t)
	k := new(countingKernel)
	tunnel := b.translator.Tunnels.Connection(1)
	tunnel.Wake = func() {}

	update := func(sweep, wantWatching bool) {
		t.Helper()
		require.NoError(t, b.update(k, b.planner, sweep))
		require.Equal(t, wantWatching, k.watching)
		require.Equal(t, !wantWatching, tunnel.Unreported.Load())
	}
	update(true, true)

	b.changes.take()
	b.used(testbed.AtB)
	_, replans := b.changes.take()
	require.True(t, replans, "the watcher closes before the next sweep")
	update(false, false)

	k.sent = 100
	update(true, false)

	b.verify.Store(true) // a reading just after a sweep
	update(false, false)

	update(true, true)
}
