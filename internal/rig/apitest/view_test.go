package apitest

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
)

var overlayRange = netip.MustParsePrefix("10.32.0.0/12")

// serverConfig configures a DNS server without sockets.
func serverConfig(zone dnsserver.Zone) dnsserver.Config {
	return dnsserver.Config{
		Zone: zone, Ranges: []netip.Prefix{overlayRange},
		Addresses: func() ([]netip.AddrPort, error) { return nil, nil },
	}
}

// resolves reports whether a server answers a question with a record.
func resolves(t *testing.T, server *dnsserver.Server, name string, kind uint16) bool {
	query := must(new(miekg.Msg).SetQuestion(name, kind).Pack())
	packed := server.Answer(query, "udp", netip.MustParseAddr("10.32.0.9"))
	if packed == nil { // the query would have to wait
		return false
	}

	var response miekg.Msg
	require.NoError(t, response.Unpack(packed))
	return len(response.Answer) > 0
}

func TestRegistryNeedsView(t *testing.T) {
	parts := func() (*dns.Table, network.Config) {
		router := must(mesh.New(meshConfig(meshtest.NewNetwork(0), 1)))
		addrs := must(ipam.New(ipam.Config{Bus: router, Universe: overlayRange, Store: new(ipam.MemStore)}))
		return must(dns.New(dns.Config{Bus: router})), network.Config{Bus: router, IPAM: addrs}
	}

	synctest.Test(t, func(t *testing.T) {
		names, config := parts()
		networks := must(network.New(config))
		c := serverConfig(names)
		require.ErrorContains(t, errorOf(dnsserver.New(c)), "set dnsserver.Config.View")
		c.View = func(netip.Addr) dnsserver.Zone { return networks.View(names, netip.Prefix{}) }
		require.NoError(t, errorOf(dnsserver.New(c)))

		names, config = parts()
		must(dnsserver.New(serverConfig(names)))
		must(dnsserver.New(serverConfig(names)))
		require.ErrorContains(t, errorOf(network.New(config)), "set dnsserver.Config.View")
		require.NoError(t, names.Close())
		require.NoError(t, errorOf(network.New(config)))
	})
}

func TestServerWithoutViewHidesNamedNetworks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wires := meshtest.NewNetwork(time.Millisecond)
		hub := must(mesh.New(meshConfig(wires, 1)))
		addrs := must(ipam.New(ipam.Config{Bus: hub, Universe: overlayRange, Store: new(ipam.MemStore)}))
		networks := must(network.New(network.Config{Bus: hub, IPAM: addrs}))
		hubNames := must(dns.New(dns.Config{Bus: hub}))
		stopHub := runParts(t, hub.Run, addrs.Run, networks.Run, hubNames.Run)

		addMember := func(name string) netip.Addr {
			n := must(networks.Create(t.Context(), network.Network{Name: name}))
			addr := n.Subnet.Addr().Next()
			require.NoError(t, hubNames.Register(n.Qualify("db", hubNames.Domain()), name, addr))
			return addr
		}
		member := addMember("shop")
		require.NoError(t, hubNames.Register("byhand.weave.local", "shop", member))
		require.NoError(t, hubNames.Register("web.eu.weave.local", "web", must(addrs.Allocate(t.Context(), "web", netip.Prefix{})).Addr()))

		// This program knows nothing of networks.
		router := must(mesh.New(meshConfig(wires, 2)))
		names := must(dns.New(dns.Config{Bus: router}))
		server := must(dnsserver.New(serverConfig(names)))
		require.NoError(t, names.Register("own.eu.weave.local", "own", member.Next()))
		runParts(t, router.Run, names.Run)
		visible := func(name string) bool { return resolves(t, server, name+".weave.local.", miekg.TypeA) }

		for range 1000 {
			require.False(t, visible("db.shop"), "while the networks arrive")
			time.Sleep(time.Millisecond)
		}
		require.True(t, names.Ready())
		require.NotEmpty(t, names.EntriesOf("db.shop.weave.local"))
		require.False(t, visible("byhand"))
		require.False(t, resolves(t, server, must(miekg.ReverseAddr(member.String())), miekg.TypePTR))
		require.True(t, visible("web.eu"))
		require.True(t, visible("own.eu"))

		addMember("blog")
		time.Sleep(time.Second)
		require.False(t, visible("db.blog"))
		require.NoError(t, networks.Remove(t.Context(), "blog"))
		time.Sleep(time.Second)
		require.True(t, visible("db.blog"), "the subnet has returned to the default network")

		stopHub()
		time.Sleep(dns.DefaultHold / 2)
		require.True(t, visible("web.eu"))
		require.False(t, visible("db.shop"), "while the names of the hub are held")
	})
}
