package trace

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/ipam/network"
)

func TestChooseBackend(t *testing.T) {
	service := func(name, virtual, backend string) network.Service {
		return network.Service{
			Name: name + ".shop.weave.local", Network: "shop", Subnet: netip.MustParsePrefix("10.32.0.0/24"),
			Addrs: []netip.Addr{netip.MustParseAddr(virtual)}, Backends: []netip.Addr{netip.MustParseAddr(backend)},
		}
	}
	vacant := func(name, virtual string) network.Service {
		s := service(name, virtual, virtual)
		s.Backends = nil
		return s
	}
	shop := network.Network{ID: "1", Name: "shop", Subnet: netip.MustParsePrefix("10.32.0.0/24")}
	a := Agent{Config: Config{Report: func(api.Query) api.Report {
		return api.Report{DNS: &api.DNSStatus{Domain: "weave.local."}, Services: []network.Service{
			service("app.eu", "10.32.0.100", "10.32.0.2"), service("app", "10.32.0.101", "10.32.0.3"), service("db.eu", "10.32.0.102", "10.32.0.4"),
			vacant("plain", "10.32.0.103"), vacant("gone", "10.32.0.104"),
		}, Networks: &network.Status{Networks: []network.Network{shop}}}
	}}}
	a.Resolve = func(name string) []netip.Addr {
		return map[string][]netip.Addr{"plain.shop.weave.local.": {netip.MustParseAddr("10.32.0.5")}}[name]
	}
	for to, want := range map[string]string{
		"app": "10.32.0.3", "App.shop": "10.32.0.3", "app.shop.weave.local.": "10.32.0.3", "app.eu": "10.32.0.2", "10.32.0.102": "10.32.0.4", "db": "db",
		"plain": "plain",
	} {
		backend, _, err := a.chooseBackend(Endpoint{Addr: netip.MustParseAddr("10.32.0.1"), Network: "shop"}, to, false)
		require.NoError(t, err)
		require.Equal(t, want, backend, to)
	}
	_, _, err := a.chooseBackend(Endpoint{Addr: netip.MustParseAddr("10.32.0.1"), Network: "shop"}, "gone", false)
	require.EqualError(t, err, "service gone.shop.weave.local (10.32.0.104) has no backend")
	_, _, err = a.chooseBackend(Endpoint{Addr: netip.MustParseAddr("10.33.0.1")}, "10.32.0.101", false)
	require.ErrorContains(t, err, "only containers in 10.32.0.0/24")
}
