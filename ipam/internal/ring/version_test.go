package ring_test

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// worn returns a ring of the peers 1 and 2 whose tokens are at the start of an epoch.
func worn(epoch uint64) *ring.Ring {
	r := ring.Divide(small(), []peer.Name{1, 2})
	for i := range r.Tokens {
		r.Tokens[i].Version = ring.Later(0, epoch)
	}
	return r
}

func grant(t *testing.T, r *ring.Ring, from, to peer.Name, part addr.Range) *ring.Ring {
	next, err := r.Grant(from, to, part)
	require.NoError(t, err)
	return next
}

// toggle reports another number of free addresses for the tokens of p.
func toggle(r *ring.Ring, p peer.Name, i int) *ring.Ring {
	return r.Report(p, func(addr.Range) uint64 { return uint64(i % 2) }, nil)
}

func TestReclaimsLastForCenturies(t *testing.T) {
	reclaims := 0
	for version := uint32(0); ring.LaterLap(version, 1) > version; reclaims++ {
		if ring.LaterLap(version, 2) > version {
			require.Greater(t, ring.LaterLap(version, 2), ring.LaterLap(version, 1))
		}
		version = ring.LaterLap(version, 1) + 100
	}
	require.Greater(t, reclaims, 98_000)
}

func TestEarlyReclaimsUseEpochs(t *testing.T) {
	for epoch := range uint64(32) {
		require.Equal(t, ring.Later(0, epoch+1), ring.LaterLap(ring.Later(0, epoch)+5, 1))
	}
}

// An isolated owner changes its token as often as it can, and grants a part of its range. The reclaim must
// undo all of that, also in the last epoch.
func TestLapOverridesIsolatedOwner(t *testing.T) {
	for _, epoch := range []uint64{32, 40, ring.MaxEpoch} {
		known := worn(epoch)
		for _, heard := range []int{0, 10, 4095, 4096, 9000} {
			for i := range heard {
				known = toggle(known.Renew(2), 2, i)
			}
			isolated := known.Renew(2) // its last change in contact with the majority is lost
			for i := range 20_000 {
				isolated = toggle(isolated, 2, i)
			}
			isolated = grant(t, isolated, 2, 3, span("10.0.0.160", "10.0.0.192"))
			reclaimed, moved := known.Reclaim(2, 1, 1)
			require.NotEmpty(t, moved)
			require.Equal(t, text(reclaimed), text(merge(t, reclaimed, isolated, observer)), "epoch %d", epoch)
			require.Equal(t, text(reclaimed), text(merge(t, isolated, reclaimed, observer)), "epoch %d", epoch)
			known = grant(t, reclaimed, 1, 2, span("10.0.0.128", "10.0.1.0"))
		}
	}
}

func TestRenewedOwnerKeepsReporting(t *testing.T) {
	first, _ := worn(32).Reclaim(2, 1, 1)
	r := grant(t, first, 1, 3, span("10.0.0.160", "10.0.0.192"))
	for i := range 20_000 {
		r = toggle(r.Renew(1), 1, i)
		require.EqualValues(t, i%2, r.Tokens[1].Free)
	}
	require.Equal(t, text(r), text(merge(t, first, r, observer)), "the grant from an earlier lap stands")
}

// In a ring that release 0.6 has stored, a new token has the first version of the epoch, whatever the lap is.
func TestTokenBelowTheLapsIsNotStale(t *testing.T) {
	before, _ := worn(32).Reclaim(1, 2, 1)
	after := grant(t, before, 2, 3, span("10.0.0.64", "10.0.0.128"))
	after.Tokens[1].Version = ring.Later(0, 32)
	require.Equal(t, text(after), text(merge(t, before, after, observer)))
	require.Equal(t, text(after), text(merge(t, after, before, observer)))
}

func TestMergeLawsWithLaps(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 11))
		start := worn(30 + seed%4)
		c := []*ring.Ring{start, start, start, start}
		evolve(t, r, c, []int{0, 1, 2, 3})
		c[0], _ = merge(t, c[0], c[1], 1).Reclaim(3, 1, 1)
		c[0], _ = c[0].Reclaim(4, 1, 1)
		c[1] = merge(t, c[1], c[0], 2)
		evolve(t, r, c, []int{0, 1})
		evolve(t, r, c, []int{2, 3})
		known := merge(t, c[0], c[1], observer)
		require.Equal(t, owners(known), owners(merge(t, merge(t, c[2], known, observer), c[3], observer)), "seed %d", seed)
		checkLaws(t, c[0], c[2], c[3], seed)
	}
}

func TestReclaimJoinsAdjacentRanges(t *testing.T) {
	for _, epoch := range []uint64{0, 30, 40} {
		before := grant(t, worn(epoch), 2, 3, span("10.0.0.160", "10.0.0.192"))
		before, _ = before.Reclaim(3, 2, 1) // the middle range is ahead of its neighbours
		before = grant(t, before, 2, 4, span("10.0.0.240", "10.0.1.0"))
		after, moved := before.Reclaim(2, 1, 1)
		require.Equal(t, []addr.Range{span("10.0.0.128", "10.0.0.240")}, moved)
		require.Len(t, after.Tokens, 3, "epoch %d", epoch)
		require.EqualValues(t, 112, after.Tokens[1].Free)
		require.Equal(t, text(after), text(merge(t, before, after, observer)), "epoch %d", epoch)
		require.Same(t, after, merge(t, after, before, observer), "epoch %d", epoch)
	}
}

// A lap does not override a token below the laps, so a merge would bring that token back.
func TestTokenBelowTheLapsIsNotJoined(t *testing.T) {
	before, _ := worn(40).Transfer(1, 2)
	after, _ := before.Reclaim(2, 3, 1)
	require.Len(t, after.Tokens, 2)
	require.Equal(t, []peer.Name{3}, merge(t, before, after, observer).Owners())
}
