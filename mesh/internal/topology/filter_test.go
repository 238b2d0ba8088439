package topology

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func keysOf(prefix string, n int) (keys []ChannelKey) {
	for i := range n {
		keys = append(keys, KeyOf(fmt.Append(nil, prefix, i)))
	}
	return keys
}

// The example in section 14.7 of docs/protocol/weavenet-mesh.md.
func TestFilterFormat(t *testing.T) {
	require.Equal(t, "00a28050", fmt.Sprintf("%x", NewChannelFilter([]ChannelKey{KeyOf([]byte("news"))})))
}

func TestFilterAccuracy(t *testing.T) {
	others := keysOf("other-", 100_000)
	for channels, allowed := range map[int]int{0: 0, 1: 30, 15: 30, 2730: 30, 10_000: 5000} {
		joined := keysOf("tenant-", channels)
		filter := Profile{Channels: NewChannelFilter(joined)}.Encode().Profile().Channels
		for _, key := range joined {
			require.True(t, filter.Matches(key))
		}

		falseMatches := 0
		for _, key := range others {
			if filter.Matches(key) {
				falseMatches++
			}
		}
		require.LessOrEqual(t, falseMatches, allowed, "%d channels", channels)
	}
}

// Released peers close the connection if details are too long.
func TestFilterYieldsToOtherDetails(t *testing.T) {
	details := Profile{
		Channels:  NewChannelFilter(keysOf("tenant-", 5000)),
		Suspects:  make([]Stamp, MaxSuspects),
		Fallbacks: make([]peer.Name, MaxFallbacks),
	}.Encode()

	require.True(t, details.Valid())
	require.Empty(t, details.Profile().Channels)
}
