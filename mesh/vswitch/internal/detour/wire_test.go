package detour

import (
	"encoding/hex"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

func TestMessageFormats(t *testing.T) {
	const dst = peer.Name(0x020000000007)
	q := overlay.Quality{
		Base: 30 * time.Millisecond, Smoothed: time.Nanosecond, Congested: true,
		Recent: overlay.ProbeCount{Probes: 256, Lost: 3}, Total: overlay.ProbeCount{Probes: 1000, Lost: 16},
	}

	require.Equal(t, "02000000000701", hex.EncodeToString(appendQuery(nil, dst, true)))
	require.Equal(t, "02000000000701"+"00007530"+"00000001"+"01000003"+"000003e800000010", hex.EncodeToString(appendReport(nil, dst, q)))
}

func TestReportsRoundTrip(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		probes := random.Uint32N(257)
		dst, q := peer.Name(random.Uint64()>>16), overlay.Quality{
			Base:      time.Duration(random.Uint32()) * time.Microsecond,
			Smoothed:  time.Duration(random.Uint32()) * time.Microsecond,
			Recent:    overlay.ProbeCount{Probes: probes, Lost: random.Uint32N(probes + 1)},
			Total:     overlay.ProbeCount{Probes: random.Uint32(), Lost: random.Uint32()},
			Congested: random.IntN(2) == 0,
		}
		msg := appendReport(nil, dst, q)

		gotDst, got, ok := parseReport(append(msg, "a later field"...))
		require.True(t, ok)
		require.Equal(t, dst, gotDst)
		require.Equal(t, q, got)

		_, _, ok = parseReport(msg[:random.IntN(len(msg))])
		require.False(t, ok)
	}
}

func FuzzMessages(f *testing.F) {
	f.Add(appendQuery(nil, 7, true))
	f.Add(appendReport(nil, 7, overlay.Quality{Base: time.Millisecond, Recent: overlay.ProbeCount{Probes: 9, Lost: 2}}))

	f.Fuzz(func(t *testing.T, b []byte) {
		if dst, survey, ok := parseQuery(b); ok {
			require.Equal(t, b[:peer.NameSize], appendQuery(nil, dst, survey)[:peer.NameSize])
		}

		if dst, q, ok := parseReport(b); ok {
			require.Equal(t, b[queryLen:reportLen], appendReport(nil, dst, q)[queryLen:])
			require.LessOrEqual(t, route{last: q}.recent().loss, 1.0)
		}
	})
}
