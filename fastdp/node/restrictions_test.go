package node

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
)

func TestRoutingRemedyFitsTheDirection(t *testing.T) {
	overlay := []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12"), {}}
	workload, machine := netip.MustParseAddr("10.32.0.9"), netip.MustParseAddr("192.0.2.9")
	remedy := func(clients ...netip.Addr) string { return routingRemedy(clients, overlay) }

	require.Contains(t, remedy(machine), nodeext.TermAddInbound)
	require.NotContains(t, remedy(machine), nodeext.TermAddRoute+";")
	require.Contains(t, remedy(workload), nodeext.TermAddRoute+";")
	require.NotContains(t, remedy(workload), nodeext.TermAddInbound)
	require.Equal(t, problem.RoutingRefused.New("", "").Remedy, remedy(workload, machine), "the manual has both remedies")
}
