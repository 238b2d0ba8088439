package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
)

func TestDatapathFailsOnlyWithACause(t *testing.T) {
	s := Snapshot{Datapath: &snapshot.Datapath{}}
	require.Empty(t, s.Problems(), "it is being set up")

	s.Datapath.Problem = "the datapath is gone"
	require.Equal(t, []problem.Problem{problem.DatapathFailed.New("", "datapath: the datapath is gone")}, s.Problems())
}

func TestFirewallSubject(t *testing.T) {
	s := Snapshot{
		Firewall:         []firewall.Trouble{{Subject: traffic.SubjectBridged, Text: "a chain drops it"}},
		FirewallWarnings: []firewall.Trouble{{Subject: traffic.SubjectDNS, Text: "a chain may drop it"}},
	}
	list := s.Problems()
	require.Len(t, list, 2)
	require.Equal(t, problem.FirewallBlocks, list[0].Code)
	require.EqualValues(t, traffic.SubjectBridged, list[0].Subject)
	require.Equal(t, problem.FirewallMayBlock, list[1].Code)
	require.EqualValues(t, traffic.SubjectDNS, list[1].Subject)
}
