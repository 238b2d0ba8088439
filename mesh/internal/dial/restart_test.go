package dial

import (
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
)

// While a connection is about to be restored, no other address of the neighbour may be dialled.
func TestExpectedNeighbourIsNotDialled(t *testing.T) {
	addr := netip.MustParseAddrPort
	targets := []string{"10.0.0.1", "10.0.1.1:6000", "10.0.0.2"}
	newPlanner := func() *Planner {
		p := NewPlanner(Config{Port: 6783, Discovery: true}, topology.New(&topology.Entry{Name: name(9)}, rand.IntN))
		require.NoError(t, p.targets.connect(false, targets, time.Now()))
		return p
	}

	// The neighbour has answered at one address, has dialled from a second, and advertises a third.
	before := newPlanner()
	before.targets.pass(situation{}, time.Now())
	require.NoError(t, before.Answered(Conn{Name: name(1), Addr: addr("10.0.1.1:6000"), Outbound: true, Direct: true, Target: "10.0.1.1:6000"}))
	profile := topology.Profile{Addrs: []netip.AddrPort{addr("203.0.113.1:7000")}, Advertised: true}
	stored, err := json.Marshal(before.FormerOf(Conn{Name: name(1), Addr: addr("10.0.0.1:40000"), Details: profile.Encode()}))
	require.NoError(t, err)

	var former Former
	require.NoError(t, json.Unmarshal(stored, &former))
	after := newPlanner()
	until := time.Now().Add(time.Minute)
	after.Expect(former, until)

	dialled := func(now time.Time) (keys []string) {
		discovered := []candidate{{name: name(1), addr: addr("10.0.2.1:6783")}}
		for _, target := range after.targets.pass(situation{learned: discovered, want: 1}, now) {
			keys = append(keys, target.Key)
		}
		return keys
	}
	require.Equal(t, []string{"10.0.0.2:6783"}, dialled(time.Now()))
	require.ElementsMatch(t, []string{"10.0.0.1:6783", "10.0.1.1:6000", "10.0.2.1:6783"}, dialled(until))
}
