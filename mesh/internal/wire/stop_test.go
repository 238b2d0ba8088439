package wire

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestStopRoundTrip(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		stop := Stop{Name: peer.Name(1 + r.Uint64N(1<<48-1)), UID: peer.UID(r.Uint64())}
		body := stop.Message(DeltaStop)[2:]
		parsed, err := ParseStop(append(body, 1))
		require.NoError(t, err)
		require.Equal(t, stop, parsed)
		_, err = ParseStop(body[:r.IntN(len(body))])
		require.Error(t, err)
	}
}

func FuzzParseStop(f *testing.F) {
	f.Add(Stop{Name: 1, UID: 2}.Message(DeltaStop)[2:])
	f.Fuzz(func(t *testing.T, body []byte) {
		if stop, err := ParseStop(body); err == nil {
			require.Equal(t, body[:peer.NameSize+8], stop.Message(DeltaStop)[2:])
		}
	})
}
