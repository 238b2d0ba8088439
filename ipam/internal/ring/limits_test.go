package ring_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

func TestVersionsDoNotWrapAround(t *testing.T) {
	const last = math.MaxUint32 - 1
	require.EqualValues(t, uint32(last), ring.Later(last, 1))
	require.EqualValues(t, uint32(last), ring.LaterLap(last, 1))
}

func TestPeerRenewsOnlyItsOwnTokens(t *testing.T) {
	r := ring.Divide(small(), []peer.Name{1, 2})
	worn := ring.LaterLap(ring.Later(0, 40), 1) + 5000
	r.Tokens[0].Version = worn
	r.Tokens[1].Version = worn

	renewed := r.Renew(1)
	require.Greater(t, renewed.Tokens[0].Version, worn)
	require.Equal(t, worn, renewed.Tokens[1].Version)
}

func TestPatchNeedsItsTokensInOurRing(t *testing.T) {
	r := ring.Divide(small(), []peer.Name{1, 2})

	// The patch would replace our token that follows its start.
	r.Tokens[0].Free = 0
	_, ok := r.Apply([]ring.Patch{{Tokens: []ring.Token{{At: at("10.0.0.100"), Peer: 3}}, End: small().End}})
	require.False(t, ok)

	// The last range continues at the start, which the patch does not cover.
	r.Tokens[0].At = at("10.0.0.10")
	_, ok = r.Apply([]ring.Patch{{Tokens: []ring.Token{{At: r.Tokens[1].At, Peer: 3}}, End: small().End}})
	require.False(t, ok)
}
