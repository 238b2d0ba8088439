package diagnose

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
)

func TestAddressThatWaitsForAnAbsentPeer(t *testing.T) {
	status := &ipam.Status{
		Entries: []ipam.Entry{{Token: "10.32.0.0", Peer: 1, IsKnownPeer: true}, {Token: "10.32.0.8", Peer: 2, Nickname: "host2"}},
		InDoubt: []ipam.Holding{{Owner: "vm", Addr: netip.MustParsePrefix("10.32.0.9/24")}},
	}
	s := Snapshot{IPAM: status}
	require.Empty(t, s.addresses(), "no request needs the address")

	status.PendingClaims = []ipam.PendingClaim{{Ident: "vm"}}
	list := s.addresses()
	require.Len(t, list, 1)
	require.Equal(t, problem.AllocationPaused, list[0].Code)
	require.Contains(t, list[0].Text, "10.32.0.9 is in a range of the unreachable peer host2")

	status.Entries[1].IsKnownPeer = true
	require.Empty(t, s.addresses(), "the peer is about to respond")
}
