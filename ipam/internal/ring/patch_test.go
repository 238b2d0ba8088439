package ring_test

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// Whatever a receiver has missed, a patch that applies must give each covered address to the owner that the
// sender's whole ring gives it to, and must leave all other addresses alone.
func TestPatchesAgreeWithWholeRings(t *testing.T) {
	applied, refused := 0, 0
	for seed := range uint64(400) {
		r := rand.New(rand.NewPCG(seed, 12))
		c := history(t, r, 2+r.IntN(4))
		before := c[0]
		if r.IntN(3) == 0 {
			c[0], _ = c[0].Reclaim(2, 1, 1)
		}
		evolve(t, r, c, []int{0})
		changed := c[0].Changed(before)
		changed = changed[r.IntN(len(changed)+1):]
		patches := c[0].Patches(changed)
		for _, receiver := range append(c[1:], before) {
			theirs, ok := receiver.Apply(patches)
			if !ok {
				require.NotSame(t, before, receiver, "seed %d: the receiver has missed nothing", seed)
				refused++
				continue
			}
			applied++
			want, whole := owners(receiver), owners(merge(t, receiver, c[0], observer))
			for _, part := range changed {
				first := part.Start.Sub(small().Start).Uint64()
				copy(want[first:first+part.Size().Uint64()], whole[first:])
			}
			require.Equal(t, want, owners(merge(t, receiver, theirs, observer)), "seed %d", seed)
		}
	}
	require.Greater(t, min(applied, refused), 100)
}

func TestInvalidPatches(t *testing.T) {
	r := ring.Divide(small(), []peer.Name{1, 2})
	low, high := r.Patches([]addr.Range{span("10.0.0.0", "10.0.0.1")})[0], r.Patches([]addr.Range{span("10.0.0.200", "10.0.0.201")})[0]
	for name, patches := range map[string][]ring.Patch{
		"no tokens":   {{End: low.End}},
		"descending":  {high, low},
		"repeated":    {low, low},
		"early end":   {{Tokens: r.Tokens, End: low.End}},
		"late end":    {{Tokens: high.Tokens, End: small().End.Next()}},
		"unsorted":    {{Tokens: []ring.Token{r.Tokens[0], r.Tokens[1], r.Tokens[0]}, End: high.End}},
		"too free":    {{Tokens: []ring.Token{{At: small().Start, Peer: 1, Free: 129}}, End: low.End}},
		"a stale end": {{Tokens: low.Tokens, End: low.End, Next: ring.Later(0, 1)}},
	} {
		_, ok := r.Apply(patches)
		require.False(t, ok, name)
	}
	_, ok := r.Apply([]ring.Patch{low, high})
	require.True(t, ok)
	require.NotEqual(t, r.ID(), ring.Divide(small(), []peer.Name{1, 3}).ID())
}

func TestSmallerGrantsEndAtTokens(t *testing.T) {
	r := grant(t, ring.Divide(small(), []peer.Name{1}), 1, 1, span("10.0.0.10", "10.0.0.100"))
	part := small()
	for _, want := range []addr.Range{span("10.0.0.100", "10.0.1.0"), span("10.0.0.178", "10.0.1.0")} {
		part = r.Smaller(part)
		require.Equal(t, want, part)
	}
	require.Equal(t, span("10.0.0.10", "10.0.0.100"), r.Smaller(span("10.0.0.0", "10.0.0.100")))
	require.True(t, r.Smaller(addr.Single(small().Start)).Empty())
}
