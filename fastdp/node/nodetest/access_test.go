package nodetest_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

func mustParse(t *testing.T, text string) *allow.List {
	list, err := allow.Parse(text)
	require.NoError(t, err)
	return list
}

// allows reports whether a workload may open a TCP connection.
func (c *cluster) allows(from node.Workload, to netip.Addr, port uint16) bool {
	return !c.Decide(allow.Connection{Source: from.Addresses[0].Addr(), Destination: to, Protocol: allow.TCP, Port: port}).Denied
}

func (c *cluster) update(host, id string, edit func(*node.Workload)) {
	require.NoError(c.t, c.nodes[host].Update(c.t.Context(), id, func(w *node.Workload) error { edit(w); return nil }))
	time.Sleep(time.Second) // for gossip
}

func TestRulesFollowNamesAcrossHosts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.create("a", network.Network{Name: "shop"})
		c.create("a", network.Network{Name: "bank"})
		db := addrsOf(c.attach("a", node.Request{ID: "db", Network: "shop", Names: []string{"db"}, AllowFrom: mustParse(t, "web:5432")}))[0]
		web := c.attach("b", node.Request{ID: "web1", Network: "shop", Service: "web", AllowTo: mustParse(t, "db.shop")})
		other := c.attach("c", node.Request{ID: "other", Network: "shop"})
		require.True(t, c.allows(web, db, 5432))
		require.False(t, c.allows(web, db, 22))
		require.False(t, c.allows(other, db, 5432))
		require.False(t, c.allows(web, addrsOf(other)[0], 80))
		require.False(t, c.allows(c.attach("c", node.Request{ID: "web2", Network: "bank", Names: []string{"web"}}), db, 5432))

		c.update("b", "web1", func(w *node.Workload) { w.Health = node.Unhealthy })
		require.True(t, c.allows(web, db, 5432), "health does not matter")

		c.Host("a").Crash()
		c.join("a")
		time.Sleep(5 * time.Second)
		require.True(t, c.allows(web, db, 5432))
		require.False(t, c.allows(other, db, 5432), "the list is stored")

		require.NoError(t, c.nodes["b"].Detach(t.Context(), "web1"))
		heir := c.attach("b", node.Request{ID: "heir", Network: "shop", Addresses: web.Addresses})
		require.False(t, c.allows(heir, db, 5432), "the name does not stay with the address")
		require.True(t, c.allows(heir, addrsOf(other)[0], 80), "nor does the list")
	})
}

func TestHostIsTheWorkloadsOwnHost(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.create("a", network.Network{Name: "shop"})
		lists := node.Request{ID: "job", Network: "shop", DefaultRoute: true, AllowFrom: mustParse(t, "@host:80"), AllowTo: mustParse(t, "@host:81")}
		job := c.attach("a", lists)
		other := c.attach("b", node.Request{ID: "other", Network: "shop", DefaultRoute: true})
		addr := addrsOf(job)[0]
		admits := func(from netip.Addr, port uint16) bool {
			return !c.Decide(allow.Connection{Source: from, Destination: addr, Protocol: allow.TCP, Port: port}).Denied
		}

		require.True(t, admits(job.Gateway, 80))
		require.False(t, admits(job.Gateway, 81))
		require.False(t, admits(other.Gateway, 80))
		require.False(t, admits(addrsOf(other)[0], 80))

		require.True(t, c.allows(job, job.Gateway, 81))
		require.False(t, c.allows(job, job.Gateway, 80))
		require.False(t, c.allows(job, other.Gateway, 81))
	})
}

func TestRequestsAfterRestartWaitForNames(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		db := addrsOf(c.attach("a", node.Request{ID: "db", AllowFrom: mustParse(t, "web")}))[0]
		web := c.attach("b", node.Request{ID: "web", Names: []string{"web"}})
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "example.com")})
		c.SetOutsideName("example.com", time.Hour, netip.MustParseAddr("203.0.113.1"))
		for _, request := range []func(){
			func() { require.NotEmpty(t, c.Host("a").Resolve(job, "example.com")) },
			func() { require.NoError(t, c.nodes["a"].Detach(t.Context(), "job")) },
		} {
			c.Host("a").Crash()
			c.join("a")
			request() // it rewrites the kernel's rules
			require.True(t, c.allows(web, db, 80))
		}
	})
}

func TestOutsideNames(t *testing.T) {
	api, other := netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("203.0.113.2")
	for ttl, lifetime := range map[time.Duration]time.Duration{0: time.Minute, 5 * time.Minute: 5 * time.Minute} {
		inCluster(t, func(t *testing.T, c *cluster) {
			c.SetOutsideName("api.example.com", ttl, api)
			c.SetOutsideName("example.com", ttl, other)
			c.SetOutsideName("badexample.com", ttl, other)
			list := mustParse(t, "*.example.com:443")
			job, twin := c.attach("a", node.Request{ID: "job", AllowTo: list}), c.attach("a", node.Request{ID: "twin", AllowTo: list})
			require.False(t, c.allows(job, api, 443))
			require.Empty(t, c.Host("a").Resolve(job, "example.com"))
			require.Empty(t, c.Host("a").Resolve(job, "badexample.com"))
			require.Equal(t, []netip.Addr{api}, c.Host("a").Resolve(job, "API.example.com"))
			expires := time.Now().Add(lifetime)
			require.True(t, c.allows(job, api, 443))
			require.False(t, c.allows(job, api, 80))
			require.False(t, c.allows(job, other, 443))
			require.False(t, c.allows(twin, api, 443), "an answer counts only for the workload that has asked")

			require.NoError(t, c.nodes["a"].Close())
			c.join("a")
			time.Sleep(time.Until(expires) - time.Millisecond)
			require.True(t, c.allows(job, api, 443), "an answer survives a restart")
			time.Sleep(time.Millisecond)
			require.False(t, c.allows(job, api, 443))
		})
	}
}

func TestAnswersNeverOpenProtectedAddresses(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job, db := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "*")}), c.attach("b", node.Request{ID: "db"})
		secondNIC := netip.MustParsePrefix("192.168.77.2/24")
		c.Host("c").JoinLAN(secondNIC, nil)
		time.Sleep(time.Minute)
		protected := append(addrsOf(db), secondNIC.Addr())
		for _, text := range []string{"169.254.169.254", "127.0.0.1", "0.0.0.0", "224.0.0.1", "255.255.255.255", "10.47.255.1"} {
			protected = append(protected, netip.MustParseAddr(text))
		}
		for _, conn := range c.nodes["a"].Status().Mesh.Connections {
			protected = append(protected, conn.Address.Addr())
		}
		require.Len(t, protected, 10)
		intranet := netip.MustParseAddr("192.168.77.1")
		c.SetOutsideName("evil.example", time.Hour, append(protected, intranet)...)
		c.Host("a").Resolve(job, "evil.example")
		for _, addr := range protected {
			require.False(t, c.allows(job, addr, 80), addr)
		}
		require.True(t, c.allows(job, intranet, 80))
	})
}

func TestAnswersAreLimited(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "*.example.com")})
		addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }
		const limit, asked = 1024, 1100
		for i := range asked {
			name := fmt.Sprintf("n%d.example.com", i)
			c.SetOutsideName(name, time.Hour, addr(i))
			c.Host("a").Resolve(job, name)
			time.Sleep(time.Millisecond)
		}
		for i := range asked {
			require.Equal(t, i >= asked-limit, c.allows(job, addr(i), 443), i)
		}
	})
}

func TestOutboundListNeedsAllInterfaces(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		second := func(netns string, list *allow.List) error {
			_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: netns + "2", NetNS: netns, Interface: "eth1", AllowTo: list})
			return err
		}
		c.attach("a", node.Request{ID: "open"})
		require.ErrorContains(t, second("open", &allow.List{}), "open2 could bypass its allow-to list via its interface ethwe")
		c.attach("a", node.Request{ID: "closed", AllowTo: &allow.List{}})
		require.ErrorContains(t, second("closed", nil), "closed could bypass its allow-to list via its interface eth1")
		require.NoError(t, second("closed", mustParse(t, "db")))
	})
}

func TestListCanAlwaysBeTightened(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		server := netip.MustParseAddr("192.0.2.1")
		jail := c.attach("a", node.Request{ID: "jail", AllowFrom: mustParse(t, "web"), AllowTo: mustParse(t, "db, 192.0.2.1")})
		c.attach("a", node.Request{ID: "open"})
		setList := func(id, text string) error {
			_, err := c.nodes["a"].Attach(t.Context(), node.Request{ID: id, NetNS: id, AllowTo: mustParse(t, text)})
			return err
		}

		c.Host("a").AddExit("tap0")
		require.ErrorContains(t, setList("open", "none"), "could bypass", "a first list is still refused")
		require.NoError(t, setList("jail", "db, 192.0.2.1:443"))
		require.False(t, c.allows(jail, server, 80))
		time.Sleep(15 * time.Second)
		require.Contains(t, strings.Join(c.nodes["a"].Status().Host.Faults, "\n"), "jail could bypass its allow-to list via its interface tap0")

		c.mustLaunch("a", node.Config{Tune: func(s *node.Settings) { s.NoDNS = true }})
		require.ErrorContains(t, setList("jail", "db, cache"), "names need DNS")
		require.NoError(t, setList("jail", "db"), "the names that the lists already have are no obstacle")
		require.False(t, c.allows(jail, server, 443))
	})
}

func TestRulesThatCannotHoldAreRefused(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.Host("a").AddNetNS("job")
		for want, r := range map[string]node.Request{
			`"api.example.com": an outside name cannot identify a client`: {AllowFrom: mustParse(t, "web, api.example.com")},
			`"*.weave.local": only an outside name`:                       {AllowTo: mustParse(t, "*.weave.local")},
			"exit routes":                                                 {AllowTo: mustParse(t, "example.com"), Routes: node.ExitRoutes},
			"only in allow-to":                                            {AllowFrom: mustParse(t, "none,@refuse")},
			"a router":                                                    {AllowFrom: &allow.List{}, Router: true},
			"AllowTo: ":                                                   {AllowTo: &allow.List{Rules: []allow.Rule{{Port: 80}}}},
		} {
			r.ID, r.NetNS = "job", "job"
			_, err := c.nodes["a"].Attach(t.Context(), r)
			require.ErrorContains(t, err, want)
			require.Empty(t, c.Host("a").Interfaces("job"))
			require.Empty(t, c.nodes["a"].Workloads())
		}
	})
}
