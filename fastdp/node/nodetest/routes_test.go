package nodetest_test

import (
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

var (
	officeLAN       = netip.MustParsePrefix("192.168.7.0/24")
	printer, server = netip.MustParseAddr("192.168.7.5"), netip.MustParseAddr("192.168.7.6")
	gatewayAddrs    = map[string]netip.Addr{"a": netip.MustParseAddr("192.168.7.1"), "b": netip.MustParseAddr("192.168.7.2")}
)

// office is a cluster whose hosts a and b are on one LAN with a printer and a server.
type office struct {
	*cluster
	unplugged sync.Map // of addresses
}

// inOffice adds the route on the named hosts. The first of them becomes the active gateway.
func inOffice(t *testing.T, gateways []string, test func(*office)) {
	inCluster(t, func(t *testing.T, c *cluster) {
		o := &office{cluster: c}
		for _, name := range gateways {
			c.Host(name).JoinLAN(netip.PrefixFrom(gatewayAddrs[name], 24), func(addr netip.Addr) bool {
				_, ownDown := o.unplugged.Load(gatewayAddrs[name])
				_, down := o.unplugged.Load(addr)
				return !ownDown && !down
			})
			c.addRoute(name, node.Route{Prefix: officeLAN})
		}
		test(o)
	})
}

func (c *cluster) addRoute(host string, r node.Route) {
	_, err := c.nodes[host].AddRoute(c.t.Context(), r)
	require.NoError(c.t, err)
	time.Sleep(time.Second) // for gossip
}

func (c *cluster) removeRoute(host string, r node.Route) {
	require.NoError(c.t, c.nodes[host].RemoveRoute(c.t.Context(), r))
	time.Sleep(time.Second)
}

// subjects returns the subjects of a host's problems with one code.
func (c *cluster) subjects(host string, code problem.Code) (list []string) {
	for _, p := range c.nodes[host].Status().ProblemDetails {
		if p.Code == code {
			list = append(list, p.Subject)
		}
	}
	return list
}

func (o *office) route() network.Route { return o.nodes["c"].Parts().Networks.Routes()[0] }

// pass lets time pass, while the active gateway forwards a packet to each address every second.
func (o *office) pass(d time.Duration, to ...netip.Addr) {
	for range d / time.Second {
		require.True(o.t, o.route().Via.IsValid(), "the route always has a gateway")
		o.Host(o.route().Gateways[0].Nickname).SendToLAN(to...)
		time.Sleep(time.Second)
	}
}

func (o *office) requireActive(name string, inDoubt ...string) {
	o.t.Helper()
	require.Equal(o.t, name, o.route().Gateways[0].Nickname)
	var doubting []string
	for _, host := range []string{"a", "b"} {
		if len(o.subjects(host, problem.RouteInDoubt)) > 0 {
			doubting = append(doubting, host)
		}
	}
	require.Equal(o.t, inDoubt, doubting)
}

func TestGatewayLosesItsLAN(t *testing.T) {
	inOffice(t, []string{"a", "b"}, func(o *office) {
		o.pass(20*time.Second, printer)
		o.unplugged.Store(gatewayAddrs["a"], true) // its kernel still considers the printer reachable
		o.pass(18*time.Second, printer)
		o.requireActive("b", "a")
		o.pass(2*time.Minute, printer)
		o.requireActive("b", "a")

		o.unplugged.Store(gatewayAddrs["b"], true)
		o.pass(time.Minute, printer)
		o.requireActive("b", "a", "b")
		o.unplugged.Delete(gatewayAddrs["a"])
		o.pass(12 * time.Second)
		o.requireActive("a", "b")
		o.unplugged.Clear()
		o.pass(12 * time.Second)
		o.requireActive("a")
	})
}

// TestRestartKeepsItsGateway has a third host, through whose connections the gateway remains a member for a moment.
func TestRestartKeepsItsGateway(t *testing.T) {
	inOffice(t, []string{"a", "b"}, func(o *office) {
		stop := func() { require.NoError(o.t, o.nodes["a"].Close()) }
		for _, end := range []func(){stop, o.Host("a").Crash} {
			for _, down := range []time.Duration{200 * time.Millisecond, 600 * time.Millisecond, 1500 * time.Millisecond} {
				o.pass(10 * time.Second)
				end()
				time.Sleep(down)
				o.join("a")
				o.pass(5 * time.Second)
				o.requireActive("a")
			}
		}
		stop()
		time.Sleep(2500 * time.Millisecond)
		require.Equal(o.t, "b", o.route().Gateways[0].Nickname, "the standby waits for two seconds")
	})
}

func TestHealthyLANKeepsItsGateway(t *testing.T) {
	inOffice(t, []string{"a", "b"}, func(o *office) {
		o.pass(time.Minute)
		o.requireActive("a")
		o.pass(10*time.Second, printer)
		o.unplugged.Store(printer, true) // the only machine that the gateway knows
		o.pass(2*time.Minute, printer)
		o.requireActive("a")

		o.pass(10*time.Second, server)
		o.unplugged.Store(gatewayAddrs["b"], true)
		o.pass(2*time.Minute, printer)
		o.requireActive("a")
	})
}

func TestOneSilentWitnessCausesNoFailover(t *testing.T) {
	for name, addStandby := range map[string]func(*office){
		"standby behind a router": func(o *office) { o.addRoute("b", node.Route{Prefix: officeLAN}) },
		"standby on an isolated port": func(o *office) {
			o.unplugged.Store(gatewayAddrs["b"], true)
			o.Host("b").JoinLAN(netip.PrefixFrom(gatewayAddrs["b"], 24), func(netip.Addr) bool { return true })
			o.addRoute("b", node.Route{Prefix: officeLAN})
		},
	} {
		t.Run(name, func(t *testing.T) {
			inOffice(t, []string{"a"}, func(o *office) {
				addStandby(o)
				o.pass(10*time.Second, printer)
				o.unplugged.Store(printer, true)
				o.pass(2*time.Minute, printer)
				o.requireActive("a", "a")

				o.pass(10*time.Second, server) // a second witness
				o.requireActive("a")
				o.unplugged.Store(gatewayAddrs["a"], true)
				o.pass(time.Minute, server)
				o.requireActive("b", "a")
			})
		})
	}
}

func TestOnlyGatewayStaysInDoubt(t *testing.T) {
	inOffice(t, []string{"a"}, func(o *office) {
		o.unplugged.Store(server, true)
		o.pass(time.Minute, server) // this address has never responded
		o.requireActive("a")
		o.pass(10*time.Second, printer)
		o.unplugged.Store(printer, true)
		o.pass(2 * time.Minute) // an idle LAN is not probed
		o.requireActive("a")
		o.pass(time.Minute, printer)
		o.requireActive("a", "a")
		o.unplugged.Clear()
		o.pass(12 * time.Second)
		o.requireActive("a")
	})
}

func TestRemovedRouteOpensNothing(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		requireRestrictions := func(want hostnet.Restrictions) {
			t.Helper()
			require.Equal(t, want, c.Host("a").Restrictions())
			c.Host("a").Reboot()
			c.join("a")
			require.Equal(t, want, c.Host("a").Restrictions(), "after a reboot")
			time.Sleep(10 * time.Second)
		}
		requireRestrictions(hostnet.Restrictions{})
		inShop, exit := node.Route{Prefix: officeLAN, Network: "shop"}, node.Route{Prefix: netip.MustParsePrefix("0.0.0.0/0")}
		c.addRoute("a", inShop)
		c.removeRoute("a", inShop)
		requireRestrictions(hostnet.Restrictions{})
		require.NoError(t, c.nodes["a"].Unrestrict(t.Context(), node.Route{}))
		requireRestrictions(hostnet.Restrictions{Lifted: true})
		require.NoError(t, c.nodes["a"].Restrict(t.Context()))
		requireRestrictions(hostnet.Restrictions{})

		// The exit gateway of the default network refuses the subnet of another host's route.
		c.addRoute("a", exit)
		c.addRoute("b", inShop)
		require.Empty(t, c.subjects("a", problem.RouteStillClosed))
		c.removeRoute("b", inShop)
		requireRestrictions(hostnet.Restrictions{NoExit: map[netip.Prefix][]netip.Prefix{{}: {officeLAN}}})
		require.Equal(t, []string{officeLAN.String()}, c.subjects("a", problem.RouteStillClosed))
		require.NoError(t, c.nodes["a"].Unrestrict(t.Context(), exit))
		require.Empty(t, c.subjects("a", problem.RouteStillClosed))

		c.removeRoute("a", exit)
		requireRestrictions(hostnet.Restrictions{})
		require.NoError(t, c.nodes["a"].Unrestrict(t.Context(), node.Route{}))
		require.NoError(t, c.nodes["a"].Close())
		require.NoError(t, c.Host("a").Reset(t.Context(), node.Config{}))
		c.join("a")
		require.Zero(t, c.Host("a").Restrictions())
	})
}

func TestSettingsThatMakeARouter(t *testing.T) {
	for name, tune := range map[string]func(*node.Settings){
		"Unrestricted": func(s *node.Settings) { s.Unrestricted = true },
		"NoMasquerade": func(s *node.Settings) { s.NoMasquerade = true },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
				routesWith := func(tune func(*node.Settings)) bool {
					c.start("a", node.Config{Tune: tune})
					defer c.Host("a").Crash()
					return c.Host("a").Restrictions().Lifted
				}
				require.True(t, routesWith(tune))
				require.False(t, routesWith(nil), "a setting is not stored")

				c.start("a", node.Config{Tune: tune})
				_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
				require.NoError(t, err)
				c.addRoute("a", node.Route{Prefix: officeLAN, Network: "shop"})
				c.removeRoute("a", node.Route{Prefix: officeLAN, Network: "shop"})
				require.Equal(t, hostnet.Restrictions{Lifted: true, InboundOnly: true}, c.Host("a").Restrictions())
				c.Host("a").Crash()
				require.True(t, routesWith(tune), "a named network's route has never closed the way into the default network")
				require.False(t, routesWith(nil))

				c.start("a", node.Config{Tune: tune})
				c.addRoute("a", node.Route{Prefix: officeLAN})
				c.removeRoute("a", node.Route{Prefix: officeLAN})
				c.Host("a").Crash()
				require.False(t, routesWith(tune), "the end of a route opens nothing")
			})
		})
	}
}

func TestClosedSubnetsBelongToOneExitRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		a := c.start("a", node.Config{IPv6: true})
		subnets := map[string]netip.Prefix{}
		for _, name := range []string{"hr", "guest", "blog"} {
			n, err := a.Parts().Networks.Create(t.Context(), network.Network{Name: name})
			require.NoError(t, err)
			subnets[name] = n.Subnet
		}
		route := func(network, prefix string) node.Route {
			return node.Route{Network: network, Prefix: netip.MustParsePrefix(prefix)}
		}
		requireClosed := func(network string, want ...netip.Prefix) {
			t.Helper()
			require.ElementsMatch(t, want, c.Host("a").Restrictions().NoExit[subnets[network]])
		}
		guest, guest6, blog := route("guest", "0.0.0.0/0"), route("guest", "::/0"), route("blog", "0.0.0.0/0")
		hr, hr6 := route("hr", "192.168.7.0/24"), route("hr", "fd07::/64")
		for _, r := range []node.Route{hr, hr6, guest, guest6} {
			c.addRoute("a", r)
		}
		require.NoError(t, a.Unrestrict(t.Context(), guest), "the subnet of an existing route stays closed")
		c.removeRoute("a", hr)
		c.removeRoute("a", hr6)
		requireClosed("guest", hr.Prefix, hr6.Prefix)

		c.removeRoute("a", guest)
		require.ErrorContains(t, a.Unrestrict(t.Context(), guest), "not a gateway")
		require.Equal(t, []string{hr6.Prefix.String()}, c.subjects("a", problem.RouteStillClosed))
		for _, r := range []node.Route{blog, guest6, guest, guest} { // a boot script may repeat any of them
			c.addRoute("a", r)
			requireClosed("guest", hr.Prefix, hr6.Prefix)
		}
		require.NoError(t, a.Unrestrict(t.Context(), blog))
		require.NoError(t, a.Unrestrict(t.Context(), node.Route{}))
		require.ErrorContains(t, a.Unrestrict(t.Context(), node.Route{Network: "guest"}), "not an exit route")
		requireClosed("guest", hr.Prefix, hr6.Prefix)
		requireClosed("blog")

		require.NoError(t, a.Unrestrict(t.Context(), guest6))
		requireClosed("guest", hr.Prefix)
		require.NoError(t, a.Unrestrict(t.Context(), guest))
		requireClosed("guest")
	})
}
