package addon

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/mesh"
)

func searchOf(self string) *ringSearch {
	return newRingSearch(&Addon{Config: Config{Node: self}, health: &health{}, changed: make(chan struct{}, 1)})
}

// TestSearchTriesAllHolders checks that a search begins after a round, dials few nodes at a time, and leaves no targets behind.
func TestSearchTriesAllHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := numberedNodes(100)
		holders := all[1:41]
		s := searchOf(all[0].Name)
		usual := s.targets(all)

		s.seek(holders)
		require.Equal(t, usual, s.targets(all))

		dialled := map[string]bool{}
		for range 40 {
			time.Sleep(searchRound)
			s.seek(holders)
			<-s.changed

			targets := s.targets(all)
			require.LessOrEqual(t, len(targets), 2*someNodes)
			for _, target := range targets {
				dialled[target] = true
			}
		}
		for _, n := range holders {
			require.Contains(t, dialled, address(n))
		}

		s.seek(nil)
		require.Equal(t, usual, s.targets(all))
	})
}

func TestExplainWait(t *testing.T) {
	s := searchOf("self")
	holders := namedNodes("a b c d e")
	router := mesh.Status{Listen: netip.MustParseAddrPort("0.0.0.0:7000"), Peers: []mesh.PeerStatus{{Nickname: "a"}}}
	failed := func(addr string) mesh.TargetStatus {
		return mesh.TargetStatus{Address: addr + ":7000", Reason: "timeout"}
	}

	require.ErrorContains(t, s.explain(holders[:1], router), "node a at 192.0.2.1, which sent no ring")
	require.ErrorContains(t, s.explain(namedNodes("a shop:leaf"), router), "waiting for the leaf shop to connect")

	// Neither an unfinished attempt nor the failure of another Node with the same address counts.
	router.Targets = []mesh.TargetStatus{{Address: "192.0.2.2:7000", State: "attempting"}, failed("192.0.2.2")}
	router.Targets[1].Nickname = "twin"
	require.EqualError(t, s.explain(holders[:2], router), "waiting for a connection to node b at 192.0.2.2")

	router.Targets = []mesh.TargetStatus{failed("192.0.2.3")}
	require.ErrorContains(t, s.explain(holders, router), "cannot reach node c at 192.0.2.3; allow TCP port 7000 and UDP ports 7000 and 7001")

	withReady(holders[2], core.ConditionUnknown)
	require.ErrorContains(t, s.explain(holders, router), "node c at 192.0.2.3, which stopped reporting to Kubernetes too; start")
	withReady(holders[2], core.ConditionTrue)

	// The search has moved on, and the failure of c still counts.
	router.Targets = []mesh.TargetStatus{failed("192.0.2.2"), failed("192.0.2.4"), failed("192.0.2.5")}
	require.ErrorContains(t, s.explain(holders, router), "node c at 192.0.2.3, node d at 192.0.2.4 and 1 more;")

	router.Targets = []mesh.TargetStatus{{Address: "192.0.2.4:7000", Reason: "password does not match", Refused: true}}
	require.EqualError(t, s.explain(holders, router), "cannot join node d at 192.0.2.4: password does not match")

	router.Targets = []mesh.TargetStatus{{Address: "192.0.2.2:7000", Reason: "this peer itself", Self: true}}
	require.ErrorContains(t, s.explain(holders, router), "--node-ip")
}
