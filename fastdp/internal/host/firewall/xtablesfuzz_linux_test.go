package firewall

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
)

// FuzzLegacyTable checks that a table which parses is encoded unchanged, and can be judged and edited.
func FuzzLegacyTable(f *testing.F) {
	end := plainRule("", "", 0)
	end.data = slices.Concat(end.data[:end.matchesAt()], newExtension("ERROR", 0, []byte("ERROR")))
	binary.NativeEndian.PutUint16(end.data[end.nextOffset():], uint16(len(end.data)))
	chain := &xtChain{name: "ERROR", head: end, rules: []xtRule{plainRule("weave", "", xtDrop)}, last: plainRule("", "", xtReturn)}
	jump := plainRule("", "weave", 0)
	jump.jump = chain

	forward := &xtChain{hook: unix.NF_INET_FORWARD, last: plainRule("", "", xtDrop)}
	forward.rules = []xtRule{plainRule("eth0", "", 0), jump, xtIPv4.accepting(rule{state: established}, "weave")}
	seed := xtTable{version: xtIPv4, chains: []*xtChain{forward, chain}, end: end}
	seed.info.Hooks = 1 << unix.NF_INET_FORWARD
	info, data, _ := seed.encode()
	_, err := parseLegacy(xtIPv4, info, data)
	require.NoError(f, err)
	f.Add(data, info.Entries, false)

	f.Fuzz(func(t *testing.T, data []byte, entries uint32, v6 bool) {
		table, err := parseLegacy(xtVersionOf(v6), xtInfo{Hooks: info.Hooks, Entries: entries}, data)
		if err != nil || table.forward() == nil {
			return
		}
		_, encoded, _ := table.encode()
		require.Equal(t, data, encoded)

		table.forwardObstacle(trafficSpec{Kind: traffic.Bridged, Bridge: "weave", Subnet: netip.MustParsePrefix("10.32.0.0/12")})
		(&WeaveNetRules{controller: true}).removeFrom(table, "filter", "weave")
		wanted := Rules{Bridge: "weave"}.forwarding()
		table.openForward("weave", wanted, false)
		require.Zero(t, table.openForward("weave", wanted, false), "the rules have settled")
	})
}
