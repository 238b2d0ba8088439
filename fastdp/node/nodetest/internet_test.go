package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
)

var website = netip.MustParseAddr("11.0.0.1")

func TestInternet(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "@internet:443,intranet.example:80")})
		require.True(t, c.allows(job, website, 443), "a literal address needs no answer")
		require.False(t, c.allows(job, website, 80))

		private := []netip.Addr{netip.MustParseAddr("192.168.7.5"), netip.MustParseAddr("169.254.169.254"), netip.MustParseAddr("10.32.0.77")}
		c.SetOutsideName("evil.example", time.Hour, append(private, website)...)
		require.Contains(t, c.Host("a").Resolve(job, "evil.example"), website)
		c.SetOutsideName("intranet.example", time.Hour, private[0])
		c.Host("a").Resolve(job, "intranet.example")
		require.True(t, c.allows(job, private[0], 80))
		for _, addr := range private {
			require.False(t, c.allows(job, addr, 443), addr)
		}

		server := c.attach("a", node.Request{ID: "server", AllowFrom: mustParse(t, "@internet")})
		for client, denied := range map[netip.Addr]bool{website: false, private[0]: true} {
			require.Equal(t, denied, c.Decide(allow.Connection{Source: client, Destination: addrsOf(server)[0], Protocol: allow.TCP, Port: 80}).Denied)
		}
	})
}

func TestInternetExcludesHosts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "@internet")})
		newcomer := netip.MustParsePrefix("11.0.0.2/24")
		require.True(t, c.allows(job, newcomer.Addr(), 22))
		c.Host("d").JoinLAN(newcomer, nil)
		c.join("d")
		time.Sleep(5 * time.Second)
		require.False(t, c.allows(job, newcomer.Addr(), 22))
		for addr, ends := range map[netip.Addr]bool{newcomer.Addr(): true, website: false} {
			open := allow.Connection{Source: addrsOf(job)[0], Destination: addr, Protocol: allow.TCP, Port: 22}
			require.Equal(t, ends, c.Host("a").LastReviewEnds(gate.Flow{Connection: open, Replied: true}), addr)
		}

		require.NoError(t, c.nodes["d"].Close())
		time.Sleep(3 * time.Minute)
		require.False(t, c.allows(job, newcomer.Addr(), 22), "the host is still there without its daemon")
		c.Host("a").Kill()
		c.join("a")
		require.False(t, c.allows(job, newcomer.Addr(), 22), "its address is stored")
		require.True(t, c.allows(job, website, 22), "and so is the list")
	})
}

func TestInternetExcludesLAN(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		router, printer := netip.MustParseAddr("12.0.0.254"), netip.MustParseAddr("12.0.0.9")
		c.Host("a").JoinLAN(netip.MustParsePrefix("12.0.0.1/24"), nil)
		synctest.Wait()

		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "@internet,12.0.0.9:631,nas.example:445")})
		require.True(t, c.allows(job, website, 80))
		require.False(t, c.allows(job, router, 80))
		require.False(t, c.allows(job, printer, 80))
		require.True(t, c.allows(job, printer, 631), "a rule has the address")

		c.SetOutsideName("evil.example", time.Hour, router)
		c.SetOutsideName("nas.example", time.Hour, printer)
		c.Host("a").Resolve(job, "evil.example")
		c.Host("a").Resolve(job, "nas.example")
		require.False(t, c.allows(job, router, 445), "only @internet has allowed the name")
		require.True(t, c.allows(job, printer, 445), "a rule has the name")

		server := c.attach("a", node.Request{ID: "server", AllowFrom: mustParse(t, "@internet")})
		inbound := c.Decide(allow.Connection{Source: router, Destination: addrsOf(server)[0], Protocol: allow.TCP, Port: 80})
		require.True(t, inbound.Denied)
		require.Contains(t, inbound.Reason, "this host's LAN")

		elsewhere := c.attach("b", node.Request{ID: "elsewhere", AllowTo: mustParse(t, "@internet")})
		require.True(t, c.allows(elsewhere, router, 80), "each host excludes only its own LAN")
	})
}

func TestInternetFollowsLAN(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		host := c.Host("a")
		first, second := netip.MustParsePrefix("12.0.1.0/24"), netip.MustParsePrefix("12.0.2.0/24")
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "@internet")})
		reaches := func(lan netip.Prefix) bool { return c.allows(job, lan.Addr().Next(), 80) }
		ends := func(addr netip.Addr) bool {
			open := allow.Connection{Source: addrsOf(job)[0], Destination: addr, Protocol: allow.TCP, Port: 80}
			return host.LastReviewEnds(gate.Flow{Connection: open, Replied: true})
		}
		time.Sleep(5 * time.Second)
		require.True(t, reaches(first))

		host.SetOnLinkRoutes(first)
		synctest.Wait()
		require.False(t, reaches(first))
		time.Sleep(2 * time.Second)
		require.True(t, ends(first.Addr().Next()))
		require.False(t, ends(website))

		// The LAN is renumbered.
		host.SetOnLinkRoutes(second)
		time.Sleep(10 * time.Second)
		require.True(t, reaches(first))
		require.False(t, reaches(second))

		// The LAN changes again while the node is stopped.
		host.Kill()
		host.SetOnLinkRoutes(first)
		c.join("a")
		require.False(t, reaches(first))
		require.True(t, reaches(second))
		time.Sleep(10 * time.Second)
		require.True(t, ends(first.Addr().Next()))
	})
}

func TestAnswerClosesWhenAHostGetsItsAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "api.example:443")})
		floating := netip.MustParsePrefix("192.168.7.5/24")
		c.SetOutsideName("api.example", time.Hour, floating.Addr(), website)
		c.Host("a").Resolve(job, "api.example")
		require.True(t, c.allows(job, floating.Addr(), 443))

		c.Host("d").JoinLAN(floating, nil)
		c.join("d")
		time.Sleep(5 * time.Second)
		for addr, closed := range map[netip.Addr]bool{floating.Addr(): true, website: false} {
			open := allow.Connection{Source: addrsOf(job)[0], Destination: addr, Protocol: allow.TCP, Port: 443}
			require.Equal(t, closed, c.Decide(open).Denied, addr)
			require.Equal(t, closed, c.Host("a").LastReviewEnds(gate.Flow{Connection: open, Replied: true}), addr)
		}
	})
}

func TestInternetExcludesRoutes(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "@internet")})
		office := node.Route{Prefix: netip.MustParsePrefix("12.0.7.0/24")}
		c.Host("b").JoinLAN(netip.MustParsePrefix("12.0.7.1/24"), func(netip.Addr) bool { return true })
		c.addRoute("b", office)
		c.addRoute("b", node.Route{Prefix: netip.MustParsePrefix("0.0.0.0/0")})
		machine := netip.MustParseAddr("12.0.7.5")
		require.False(t, c.allows(job, machine, 80))
		require.True(t, c.allows(job, website, 80), "an exit route excludes nothing")
		c.Host("a").Kill()
		c.join("a")
		require.False(t, c.allows(job, machine, 80))
		time.Sleep(5 * time.Second)
		c.removeRoute("b", office)
		require.True(t, c.allows(job, machine, 80))
	})
}

func TestInternetExcludesPublicOverlay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 0), t, map[string]*node.Node{}}
		n, err := c.Host("a").Join(t.Context(), node.Config{Plaintext: true, Tune: func(s *node.Settings) {
			s.IPAM.Universe, s.IPAM6.Range = netip.MustParsePrefix("12.0.0.0/16"), netip.MustParsePrefix("2a00:1::/48")
		}})
		require.NoError(t, err)
		c.nodes["a"] = n
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "@internet")})
		c.attach("a", node.Request{ID: "outsider", Addresses: []netip.Prefix{netip.MustParsePrefix("13.0.0.1/24")}})
		for text, allowed := range map[string]bool{"12.0.255.1": false, "13.0.0.9": false, "2a00:1:0:ffff::1": false, "12.1.0.0": true, "2a00:2::1": true} {
			require.Equal(t, allowed, c.allows(job, netip.MustParseAddr(text), 80), text)
		}
	})
}

func TestRefusalIsPartOfTheList(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.attach("a", node.Request{ID: "job", AllowTo: &allow.List{Refuse: true}})
		call := allow.Connection{Source: addrsOf(job)[0], Destination: website, Protocol: allow.TCP, Port: 80}
		c.update("a", "job", func(w *node.Workload) { w.Health = node.Unhealthy })
		c.Host("a").Kill()
		c.join("a")
		require.True(t, c.Decide(call).Refused)
		c.update("a", "job", func(w *node.Workload) { w.AllowTo.Refuse = false })
		require.True(t, c.Decide(call).Denied)
		require.False(t, c.Decide(call).Refused)
	})
}

func TestDoubtfulRuleIsAProblem(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, id := range []string{"job1", "job2"} {
			c.attach("a", node.Request{ID: id, AllowTo: mustParse(t, "db:53,internet")})
		}
		require.Equal(t, []string{"job1 allow-to"}, c.subjects("a", problem.RulesDoubtful))
		for _, id := range []string{"job1", "job2"} {
			c.update("a", id, func(w *node.Workload) { w.AllowTo = mustParse(t, "db:53") })
		}
		require.Empty(t, c.subjects("a", problem.RulesDoubtful))
	})
}

func TestRuleThatNeverMatches(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		a, b := c.nodes["a"], c.nodes["b"]
		mistake := mustParse(t, "db:53/tcp,udp")
		request := node.Request{ID: "vm", TAP: true, Movable: true, AllowTo: mistake}

		_, err := a.Attach(t.Context(), request)
		require.ErrorContains(t, err, `allow-to: invalid rule "udp": it can never match`)
		_, err = a.Attach(t.Context(), node.Request{ID: "vm", TAP: true, AllowFrom: mustParse(t, "web,239.0.0.0/8")})
		require.ErrorContains(t, err, "no client has a multicast address")
		require.Empty(t, a.Workloads())

		// A stored rule can be repeated on any host, and does not keep its list from changing.
		stored := request
		stored.StoredLists = true
		_, err = a.Attach(t.Context(), stored)
		require.NoError(t, err)
		require.Equal(t, []string{"vm allow-to"}, c.subjects("a", problem.RulesDoubtful))
		c.attach("a", request)
		require.NoError(t, a.Unplug(t.Context(), "vm"))
		synctest.Sleep(time.Minute)
		c.attach("b", request)
		c.update("b", "vm", func(w *node.Workload) { w.AllowTo = mustParse(t, "db:53/tcp,udp,web") })

		err = b.Update(t.Context(), "vm", func(w *node.Workload) error {
			w.AllowFrom = mistake
			return nil
		})
		require.ErrorContains(t, err, `allow-from: invalid rule "udp"`)
	})
}
