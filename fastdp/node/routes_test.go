package node

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/node/internal/services"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

func TestUnusedRoutes(t *testing.T) {
	lan := netip.MustParsePrefix("192.168.7.0/24")
	conflict := nsrules.Conflict{Route: nsrules.Route{Prefix: lan}, LAN: lan, Text: "cause"}
	status := mesh.Status{Name: 1, Connections: []mesh.ConnStatus{
		{Name: 2, Address: netip.MustParseAddrPort("192.168.7.2:6783")}, {Name: 3, Address: netip.MustParseAddrPort("192.0.2.3:6783")},
	}}
	for gateway, want := range map[peer.Name][]problem.Problem{
		1: nil, // this host
		2: nil, // connected via the LAN
		3: {problem.RouteUnused.New(lan.String(), "db (and 1 more): cause")},
	} {
		st := Status{Mesh: status, Routes: []network.Route{{Prefix: lan, Gateways: []network.Gateway{{Peer: gateway}}}}}
		all := []services.RouteConflict{{Conflict: conflict, Workload: "db"}, {Conflict: conflict, Workload: "web"}}
		require.Equal(t, want, unusedRoutes(harmfulConflicts(&st, all)), gateway)
	}
}
