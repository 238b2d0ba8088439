package conflict

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

var (
	now      = time.Unix(1500000000, 0)
	universe = addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/24"))
)

// used is a ring with an address in use.
func used(seeds ...peer.Name) *ring.Ring {
	r := ring.Divide(universe, seeds)
	r.Tokens[0].Free--
	return r
}

// everyone has all peers reachable.
type everyone struct{}

func (everyone) Reachable(peer.Name) bool { return true }
func (everyone) Count() int               { return 3 }
func (everyone) Names() []peer.Name       { return nil }

// TestWhichRingStays: a used ring stays before an unused one, then the one with more seeds, then the one with the lower seeds.
func TestWhichRingStays(t *testing.T) {
	for _, c := range []struct {
		ours, theirs *ring.Ring
		change       bool
	}{
		{used(1, 2), used(3, 4, 5), true}, {used(3, 4, 5), used(1, 2), false},
		{used(3, 4), used(1, 2), true}, {used(1, 2), used(3, 4), false},
		{ring.Divide(universe, []peer.Name{1}), used(2), true}, {used(2), ring.Divide(universe, []peer.Name{1}), false},
	} {
		self := c.ours.Seeds[0]
		in := Input{View: liveness.View{Self: self, Members: everyone{}, Ring: c.ours}, Liveness: liveness.New(0), Unused: Unused(c.ours), Now: now}
		var m Merger
		for _, p := range c.ours.Seeds {
			m.Record(Offer{Ring: c.ours, From: p, Merges: true}, now)
		}
		change := m.Consider(in, Offer{Ring: c.theirs, From: 9, Merges: true}).Switch != nil
		require.Equal(t, c.change, change, "%v and %v", c.ours.Seeds, c.theirs.Seeds)
		in.Fixed = true
		change = m.Consider(in, Offer{Ring: c.theirs, From: 9, Merges: true}).Switch != nil
		require.False(t, change, "configured seeds stay")
	}
}

// TestMergeWaitsForSupport of all owners of our ring, and asks them for it.
func TestMergeWaitsForSupport(t *testing.T) {
	in := Input{View: liveness.View{Self: 3, Members: everyone{}, Ring: used(3, 4)}, Liveness: liveness.New(0), Now: now}
	var m Merger
	d := m.Consider(in, Offer{Ring: used(1, 2), From: 1, Merges: true})
	require.Equal(t, Decision{Ask: []peer.Name{4}}, d)
	m.Record(Offer{Ring: in.Ring, From: 4, Merges: true}, now)
	offer := m.Retry(in).Switch
	require.NotNil(t, offer)
	require.Equal(t, []peer.Name{1, 2}, offer.Ring.Seeds)
}

// TestDuplicateName: a token at a version that we have not used is a sign of a duplicate, but not in a range in dispute.
func TestDuplicateName(t *testing.T) {
	var n DuplicateName
	a := universe.Start
	disputes := Disputes{a: {Conflict: ring.Conflict{Lost: []ring.Loss{{Range: addr.Single(a), To: 2}}}}}
	require.False(t, n.Check([]addr.Addr{a}, disputes, now))
	require.False(t, n.Detected())
	require.True(t, n.Check([]addr.Addr{a}, nil, now))
	require.False(t, n.Check([]addr.Addr{a}, nil, now.Add(time.Minute)), "not the first sign")
	require.False(t, n.Expire(now.Add(duplicateFor)))
	require.True(t, n.Expire(now.Add(time.Minute+duplicateFor)))
	require.False(t, n.Detected())
}
