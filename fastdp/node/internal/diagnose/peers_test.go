package diagnose

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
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

func TestOutdatedPeers(t *testing.T) {
	const (
		retrying peer.Name = iota + 1
		gone
		upgraded
		upgradedAndDisconnected
	)
	ended := func(name peer.Name, ago time.Duration, err error) mesh.EndedStatus {
		return mesh.EndedStatus{Name: name, Address: netip.MustParseAddrPort("10.0.0.2:40000"), At: time.Now().Add(-ago), Err: err}
	}

	var s Snapshot
	s.Mesh.Connections = []mesh.ConnStatus{{Name: upgraded}}
	s.Mesh.Ended = []mesh.EndedStatus{
		ended(upgradedAndDisconnected, time.Minute, mesh.ErrLimit),
		ended(upgradedAndDisconnected, 2*time.Minute, mesh.ErrOutdated),
		ended(upgraded, 2*time.Minute, mesh.ErrOutdated),
		ended(retrying, 8*time.Minute, mesh.ErrOutdated),
		ended(retrying, 9*time.Minute, mesh.ErrOutdated),
		ended(gone, 11*time.Minute, mesh.ErrOutdated),
	}

	problems := s.peers()
	require.Len(t, problems, 1)
	require.Equal(t, problem.PeerOutdated, problems[0].Code)
	require.Equal(t, retrying.String(), problems[0].Subject)
	require.Contains(t, problems[0].Text, " at 10.0.0.2 ")
	require.Contains(t, problems[0].Remedy, "release 0.9")
}
