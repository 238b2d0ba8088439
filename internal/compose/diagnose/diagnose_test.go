package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/host/firewall"
)

func TestFirewallSubject(t *testing.T) {
	s := Snapshot{
		Firewall:         []firewall.Trouble{{Subject: traffic.SubjectBridged, Text: "a chain drops it"}},
		FirewallWarnings: []firewall.Trouble{{Subject: traffic.SubjectDNS, Text: "a chain may drop it"}},
	}
	list := s.Problems()
	require.Len(t, list, 2)
	require.Equal(t, traffic.SubjectBridged, FirewallSubject(list[0]))
	require.Equal(t, traffic.SubjectDNS, FirewallSubject(list[1]))

	require.Empty(t, FirewallSubject(problem.RepairFailed.New("weave", "the bridge is missing")))
}
