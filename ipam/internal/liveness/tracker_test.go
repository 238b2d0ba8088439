package liveness

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// members are the other peers in the mesh.
type members []peer.Name

func (m members) Count() int         { return len(m) + 1 }
func (m members) Names() []peer.Name { return m }
func (m members) Reachable(p peer.Name) bool {
	for _, x := range m {
		if x == p {
			return true
		}
	}
	return false
}

var start = time.Unix(1500000000, 0)

// viewOf is the view of peer 1 of a ring with seeds 1 to n, of which some are reachable.
func viewOf(n int, reachable ...peer.Name) View {
	var seeds []peer.Name
	for i := range n {
		seeds = append(seeds, peer.Name(i+1))
	}
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/24")), seeds)
	return View{Self: 1, Members: members(reachable), Ring: r, Usable: r.Owned(1)}
}

func TestMajority(t *testing.T) {
	for _, c := range []struct {
		v    View
		want bool
	}{
		{viewOf(4, 2, 3), true}, {viewOf(4), false},
		{viewOf(4, 2), true}, // half of the space, with the first address
		{View{Self: 1, Members: members{}, Ring: viewOf(2).Ring}, false}, // all of it in dispute
	} {
		require.Equal(t, c.want, c.v.Majority(c.v.Reachable))
	}
	v := viewOf(2)
	require.False(t, v.Majority(func(p peer.Name) bool { return p == 2 }), "the other half")
}

// TestCutOffAndReturn: without a majority for half of the delay a peer is cut off. When it reaches one again, it is fenced until the
// rings of a majority have arrived.
func TestCutOffAndReturn(t *testing.T) {
	const delay = time.Hour
	tr, alone, joined := New(delay), viewOf(4), viewOf(4, 2)
	tr.LearnDelays(1, 2, map[peer.Name]time.Duration{2: delay})
	tr.Start(start)
	now := start
	observe := func(v View, d time.Duration) (all Effects) {
		for end := now.Add(d); now.Before(end); {
			now = now.Add(5 * time.Second)
			fx := tr.Observe(v, true, now)
			all.CutOff, all.Returned = all.CutOff || fx.CutOff, all.Returned || fx.Returned
		}
		return all
	}
	require.Zero(t, observe(joined, delay))
	require.False(t, observe(alone, delay/2-time.Minute).CutOff)
	require.True(t, observe(alone, 2*time.Minute).CutOff)
	require.True(t, observe(joined, 5*time.Second).Returned)

	tr.Fence(now)
	observe(joined, time.Minute)
	result, ask := tr.CheckFence(joined, now)
	require.Equal(t, FenceHolds, result)
	require.Equal(t, []peer.Name{2}, ask)
	tr.Confirm(2, true, now)
	result, _ = tr.CheckFence(joined, now)
	require.Equal(t, FenceHolds, result, "it takes part in reclaiming our ranges")
	tr.Confirm(2, false, now)
	result, _ = tr.CheckFence(joined, now)
	require.Equal(t, FenceConfirmed, result)
	require.False(t, tr.CutOff() || tr.Fenced())
}

func TestFencedPeerAsksAtNextTick(t *testing.T) {
	tr, joined := New(time.Hour), viewOf(4, 2)
	tr.Fence(start)
	tr.Observe(joined, true, start.Add(20*time.Millisecond)) // this tick was late
	_, ask := tr.CheckFence(joined, start.Add(time.Second))
	require.Empty(t, ask)
	_, ask = tr.CheckFence(joined, start.Add(5*time.Second))
	require.Equal(t, []peer.Name{2}, ask)
}

// TestDelay is the longest of all peers, and 0 if one does not support reclaim.
func TestDelay(t *testing.T) {
	tr, v := New(time.Hour), viewOf(3, 2)
	tr.LearnDelays(1, 2, map[peer.Name]time.Duration{2: 2 * time.Hour})
	require.Zero(t, tr.Delay(v))
	tr.LearnDelays(1, 2, map[peer.Name]time.Duration{2: 2 * time.Hour, 3: time.Hour})
	require.Equal(t, 2*time.Hour, tr.Delay(v))
	tr.LearnDelays(1, 3, nil)
	p, found := tr.Unsupporting(v)
	require.True(t, found)
	require.Equal(t, peer.Name(3), p)
}

func TestContradictedDelays(t *testing.T) {
	tracker := New(time.Hour)
	tracker.LearnDelays(1, 2, map[peer.Name]time.Duration{2: time.Hour, 3: time.Hour, 4: time.Hour})

	received := map[peer.Name]time.Duration{1: time.Minute, 2: time.Hour, 3: time.Minute, 4: time.Minute, 5: time.Minute}
	require.Equal(t, []peer.Name{3}, tracker.Contradicted(members{2, 3, 5}, received))
}
