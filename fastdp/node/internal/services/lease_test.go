package services

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/ipam/network"
)

func TestLeaseRoutes(t *testing.T) {
	p := netip.MustParsePrefix
	route := func(prefix string, active, first netip.Prefix) network.Route {
		return network.Route{Prefix: p(prefix), Via: active, Gateways: []network.Gateway{{Offer: network.Offer{Via: first}}}}
	}
	gateway, elsewhere, down := p("10.32.0.9/24"), p("10.33.0.9/24"), netip.Prefix{}
	s := &Clients{lan: []netip.Prefix{p("192.168.7.0/24"), p("172.16.1.0/24")}, routes: map[string][]network.Route{
		"": {
			route("0.0.0.0/0", gateway, gateway), route("fd07::/64", down, down), route("192.168.6.0/24", elsewhere, elsewhere),
			route("172.16.0.0/16", gateway, gateway), route("192.168.7.0/24", gateway, gateway),
			route("192.168.8.0/24", down, gateway), route("192.168.9.0/24", down, down),
		},
		"other": {route("192.168.10.0/24", gateway, gateway)},
	}}
	att := workload.Record{Identity: workload.Identity{Addresses: []netip.Prefix{p("fd00::2/64"), p("10.32.0.2/24")}}}
	routes := func() string { return fmt.Sprint(s.Lease(att).Routes) }
	const unreachable = "{192.168.8.0/24 10.32.0.9} {192.168.9.0/24 169.254.0.67}]"
	require.Equal(t, "[{172.16.0.0/16 10.32.0.9} {192.168.7.0/24 10.32.0.9} "+unreachable, routes())
	att.Gateway = netip.MustParseAddr("10.32.0.1")
	require.Equal(t, "[{172.16.1.0/24 10.32.0.1} {172.16.0.0/16 10.32.0.9} "+unreachable, routes(), "the host's subnets take precedence")

	s.cfg.NoRoutes = true
	require.Equal(t, "[]", routes())
	att.Routes = workload.SubnetRoutes
	require.NotEqual(t, "[]", routes())
	s.cfg.NoRoutes, att.Routes = false, workload.NoRoutes
	require.Equal(t, "[]", routes())
}
