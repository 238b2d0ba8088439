package problems

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/node/problem"
)

func TestFirewallSubject(t *testing.T) {
	require.Equal(t, traffic.SubjectBridged, FirewallSubject(problem.FirewallBlocks.New("bridged traffic", "a chain drops it")))
	require.Equal(t, traffic.SubjectDNS, FirewallSubject(problem.FirewallMayBlock.New("DNS traffic", "a chain may drop it")))
	require.Empty(t, FirewallSubject(problem.RepairFailed.New("weave", "the bridge is missing")))
}
