package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

// Two hosts in other networks have the same private address. Only the absent host is a problem.
func TestTargetsThatNameTheirHosts(t *testing.T) {
	var s Snapshot
	s.Mesh.Peers = []mesh.PeerStatus{{Nickname: "hidden"}}
	for _, nickname := range []string{"absent", "hidden"} {
		s.Mesh.Targets = append(s.Mesh.Targets, mesh.TargetStatus{
			Address: "10.0.0.2:6783", Nickname: nickname, Direct: true, State: "waiting", Reason: "timeout",
		})
	}

	problems := s.peers()
	require.Len(t, problems, 1)
	require.Equal(t, "absent@10.0.0.2:6783", problems[0].Subject)
}
