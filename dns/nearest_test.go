package dns

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

func TestNearestFirst(t *testing.T) {
	distances := map[peer.Name]time.Duration{peer2: 100 * time.Millisecond, peer3: time.Millisecond}
	var asked int
	distance := func(p peer.Name) time.Duration {
		asked++
		return distances[p]
	}
	table, err := New(Config{Bus: &recorder{self: peer1}, Distance: distance})
	require.NoError(t, err)
	lookup := func() []netip.Addr {
		addrs, _ := table.Lookup("web.weave.local")
		return addrs
	}

	far := []netip.Addr{addrOf(1), addrOf(2)}
	for _, addr := range far {
		table.put(Entry{"web.weave.local.", peer2, "far", addr, 0, 0})
	}
	require.ElementsMatch(t, far, lookup())
	require.Zero(t, asked, "the only owner of a name need not be measured")

	own, nextDoor := addrOf(3), netip.MustParseAddr("fd00::4")
	require.NoError(t, table.Register("web.weave.local", "own", own))
	require.NoError(t, table.Register("web.weave.local", "sidecar", own))
	table.put(Entry{"web.weave.local.", peer3, "next door", nextDoor, 0, 0})
	first := map[netip.Addr]bool{}
	for range 100 {
		addrs := lookup()
		require.ElementsMatch(t, []netip.Addr{own, nextDoor}, addrs[:2])
		require.ElementsMatch(t, far, addrs[2:])
		first[addrs[0]] = true
	}
	require.Len(t, first, 2, "equals share the load")

	require.NoError(t, table.SetHealth("own", own, NotReady))
	require.NoError(t, table.SetHealth("sidecar", own, NotReady))
	addrs := lookup()
	require.Len(t, addrs, 4)
	require.Equal(t, nextDoor, addrs[0])
	require.Equal(t, own, addrs[3], "health counts before distance")
}
