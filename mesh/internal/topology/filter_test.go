package topology

import (
	"fmt"
	"net/netip"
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

// BenchmarkChannelHops measures the choice of hops at the source of a broadcast, among 1,000 peers.
func BenchmarkChannelHops(b *testing.B) {
	const peers = 1000
	common, rare := KeyOf([]byte("common")), KeyOf([]byte("rare"))

	var names []peer.Name
	var entries []*Entry
	for i := range peers {
		var conns []byte
		for _, step := range []int{1, 4, 16, 64, 256} {
			conns = AppendConn(conns, Conn{Remote: name((i + step) % peers), Address: AddressOf(netip.AddrPort{})})
			conns = AppendConn(conns, Conn{Remote: name((i + peers - step) % peers), Address: AddressOf(netip.AddrPort{})})
		}

		keys := append(keysOf("other-", 10), common)
		if i == peers/2 {
			keys = append(keys, rare)
		}
		names = append(names, name(i))
		entries = append(entries, &Entry{Name: name(i), Conns: ConnList(conns), Details: Profile{Channels: NewChannelFilter(keys)}.Encode()})
	}

	g := buildGraph(name(0), names, entries, nil, nil)
	require.Len(b, g.ChannelHops(rare, name(0)), 1)
	for subscribers, key := range map[string]ChannelKey{"all": common, "one": rare} {
		b.Run(subscribers, func(b *testing.B) {
			for b.Loop() {
				g.ChannelHops(key, name(0))
			}
		})
	}
}
