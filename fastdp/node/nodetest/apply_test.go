package nodetest_test

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func declaredGuest(id, network, address string) backup.Workload {
	return backup.Workload{ID: id, TAP: true, Network: network, Addresses: []netip.Prefix{netip.MustParsePrefix(address)}}
}

// TestApplyProtectsTheAddressesOfLaterHosts lets two hosts allocate all other addresses of a
// network before the third host applies its part.
func TestApplyProtectsTheAddressesOfLaterHosts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		saved := c.export("a")
		saved.Networks = []backup.Network{{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/27")}}
		saved.Hosts[0].Workloads = []backup.Workload{declaredGuest("first", "shop", "10.33.0.30/27")}
		for i := 1; i < 30; i++ {
			if i%4 != 0 {
				saved.Hosts[2].Workloads = append(saved.Hosts[2].Workloads, declaredGuest(fmt.Sprint("vm", i), "shop", fmt.Sprintf("10.33.0.%d/27", i)))
			}
		}

		// The seven free addresses go to two hosts, a gateway, two services and two containers.
		c.applyFully("a", saved, backup.Options{})
		c.attach("a", node.Request{ID: "first", TAP: true, DefaultRoute: true, Service: "one"})
		c.attach("b", node.Request{ID: "second", Network: "shop", Service: "two"})
		c.attach("b", node.Request{ID: "third", Network: "shop"})
		c.applyFully("c", saved, backup.Options{})

		require.NoError(t, c.nodes["c"].Detach(t.Context(), "vm1"))
		next := c.attach("a", node.Request{ID: "next", Network: "shop"})
		require.Equal(t, "10.33.0.1/27", next.Addresses[0].String(), "the protection ends with the restore")
	})
}

func TestApplyMovesIdleHostsAside(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		own := func(host string, i int) netip.Prefix { return c.nodes[host].HostInterfaces()[i].Addresses[0] }
		c.createShop()
		saved := c.export("a")
		_, err := c.nodes["b"].ExposeNetwork(t.Context(), "shop")
		require.NoError(t, err)
		c.attach("c", node.Request{ID: "running"})

		around, _ := own("a", 0).Addr().Prefix(28)
		saved.Networks = append(saved.Networks, backup.Network{Name: "blog", Subnet: around})
		saved.Hosts[0].Workloads = []backup.Workload{
			declaredGuest("one", "", own("b", 0).String()),
			declaredGuest("two", "shop", own("b", 1).String()),
			declaredGuest("three", "", own("c", 0).String()),
		}

		planned := c.apply("a", saved, backup.Options{DryRun: true})
		require.Equal(t, planned, c.apply("a", saved, backup.Options{}))
		for _, want := range []string{"created network blog", "created workload one", "created workload two", `failed workload three: .*\(c\) itself`} {
			require.Regexp(t, want, planned)
		}

		require.NoError(t, c.nodes["c"].Detach(t.Context(), "running"))
		c.applyFully("a", saved, backup.Options{})

		moved := own("b", 0)
		c.Host("b").Reboot()
		c.join("b")
		time.Sleep(15 * time.Second)
		require.Equal(t, moved.Addr(), c.attach("b", node.Request{ID: "client"}).Resolver)
		require.NotEqual(t, saved.Hosts[0].Workloads[1].Addresses[0], own("b", 1))
		for _, n := range c.nodes {
			require.Empty(t, n.Status().Problems)
		}
	})
}

func TestApplyReportsReservations(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		saved := c.export("a")
		saved.Hosts[0].Workloads = []backup.Workload{declaredGuest("own", "", "10.33.0.1/12")}
		saved.Hosts[1].Workloads = []backup.Workload{declaredGuest("other", "", "10.33.0.2/12")}

		for _, o := range []backup.Options{{DryRun: true}, {}} {
			require.Contains(t, c.apply("a", saved, o), "created reservation for other hosts: 1 of")
		}
		require.Empty(t, c.apply("a", saved, backup.Options{}))
	})
}

// A list that names "db" must not also admit the address that the name had in the backup.
func TestApplyLeavesTheNameOfAContainerAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("b", node.Request{ID: "db", Names: []string{"db"}})
		saved := c.export("a")
		saved.Hosts[0].Names = []backup.Name{{Name: "db.weave.local", Address: netip.MustParseAddr("192.0.2.50")}}

		require.Contains(t, c.apply("a", saved, backup.Options{}), "differs name db.weave.local")
		addrs, _ := c.nodes["a"].Parts().Names.Lookup("db.weave.local.")
		require.Len(t, addrs, 1)
	})
}

func TestApplyAddsNoRouteToAnotherNetwork(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		saved := c.export("a")
		saved.Networks = []backup.Network{{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/27")}}
		saved.Hosts[0].Routes = []backup.Route{{Prefix: officeLAN, Network: "shop"}}

		require.Contains(t, c.apply("a", saved, backup.Options{}), "failed route")
		require.Empty(t, c.nodes["a"].Status().Routes)
	})
}

func TestApplyRefusesThePartOfARunningHost(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.nodes["a"].Apply(t.Context(), c.export("a"), backup.Options{Host: "b"})
		require.ErrorContains(t, err, "(b) is still running")
	})
}

func TestRouteWaitsForTheHostsAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		job := c.attach("b", node.Request{ID: "job", Network: "shop"})
		saved := c.export("a")
		saved.Hosts[0].Exposed = []backup.Exposure{{Address: job.Addresses[0], Network: "shop"}}
		saved.Hosts[0].Routes = []backup.Route{{Prefix: officeLAN, Network: "shop"}}
		require.Contains(t, c.apply("a", saved, backup.Options{}), "failed route")

		require.NoError(t, c.nodes["b"].Detach(t.Context(), "job"))
		c.applyFully("a", saved, backup.Options{})
	})
}

func TestApplyLeavesDifferencesAlone(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, id := range []string{"tightened", "moved", "replaced", "robbed"} {
			c.attach("a", node.Request{ID: id, TAP: true, Keep: true})
		}
		c.addRoute("a", node.Route{Prefix: officeLAN, NoMasquerade: true, Inbound: true})
		saved := c.export("a")
		saved.Hosts[0].Names = []backup.Name{{Name: "printer", Address: server}}
		c.applyFully("a", saved, backup.Options{})
		saved.Hosts[0].Names[0].Address = printer

		c.attach("a", node.Request{ID: "tightened", TAP: true, AllowFrom: mustParse(t, "none")})
		c.attach("a", node.Request{ID: "moved", TAP: true, Movable: true})
		c.migrate("moved", "b")
		c.addRoute("a", node.Route{Prefix: officeLAN})

		robbed, _ := c.nodes["a"].Workload("robbed")
		require.NoError(t, c.nodes["a"].Detach(t.Context(), "robbed"))
		require.NoError(t, c.nodes["a"].Detach(t.Context(), "replaced"))
		c.attach("c", node.Request{ID: "thief", Addresses: robbed.Addresses})
		c.attach("a", node.Request{ID: "replaced"})

		before := c.export("a")
		lines := c.apply("a", saved, backup.Options{})
		require.Equal(t, before, c.export("a"))
		for _, want := range []string{
			`differs workload tightened: allowFrom is "none", but "any" in the backup`,
			`differs workload moved: .* moved to .*\(b\)`,
			"differs workload replaced: another workload",
			`failed workload robbed: .* belongs to thief on .*\(c\)`,
			"differs route 192.168.7.0/24: .* inbound is false",
			"differs name printer.weave.local for 192.168.7.5: .* 192.168.7.6",
		} {
			require.Regexp(t, want, lines)
		}
	})
}

func TestApplyChecksAllPartsFirst(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		empty := c.export("a")
		for path, spoil := range map[string]func(*backup.Cluster, *backup.Workload){
			"range":                           func(s *backup.Cluster, _ *backup.Workload) { s.Range = netip.MustParsePrefix("10.0.0.0/8") },
			"domain":                          func(s *backup.Cluster, _ *backup.Workload) { s.Domain = "other.local" },
			"hosts[2].routes[0]":              func(s *backup.Cluster, _ *backup.Workload) { s.Hosts[2].Routes = []backup.Route{{Prefix: s.Range}} },
			"hosts[2].workloads[0].id":        func(_ *backup.Cluster, w *backup.Workload) { w.ID = "weave:expose" },
			"hosts[2].workloads[0].routes":    func(_ *backup.Cluster, w *backup.Workload) { w.Routes = "exit" },
			"hosts[2].workloads[0].service":   func(_ *backup.Cluster, w *backup.Workload) { w.Service = "example.com" },
			"hosts[2].workloads[0].allowFrom": func(_ *backup.Cluster, w *backup.Workload) { w.AllowFrom = mustParse(t, "example.com") },
		} {
			saved := c.export("a")
			saved.Networks = []backup.Network{{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/24")}}
			saved.Hosts[2].Workloads = []backup.Workload{declaredGuest("vm", "shop", "10.33.0.1/24")}
			spoil(&saved, &saved.Hosts[2].Workloads[0])

			var invalid *backup.FieldError
			_, err := c.nodes["a"].Apply(t.Context(), saved, backup.Options{})
			require.ErrorAs(t, err, &invalid, path)
			require.Equal(t, path, invalid.Path)
			require.Equal(t, empty, c.export("a"))
		}
	})
}

func TestApplyOnAReplacementHost(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		kept := c.attach("c", node.Request{ID: "kept", TAP: true, Keep: true, AllowTo: mustParse(t, "none")})
		c.attach("c", node.Request{ID: "movable", TAP: true, Movable: true})
		saved := c.export("a")

		c.Host("c").Reboot()
		c.join("d")
		time.Sleep(time.Minute)
		require.Contains(t, c.apply("d", saved, backup.Options{}), "no part for this host")
		_, err := c.nodes["d"].Apply(t.Context(), saved, backup.Options{Host: "x"})
		require.ErrorContains(t, err, `no host "x"`)
		require.Regexp(t, "failed workload kept: .* unreachable host", c.apply("d", saved, backup.Options{Host: "c"}))

		_, err = c.nodes["d"].Parts().IPAM.TakeOver(t.Context(), saved.Hosts[2].Peer)
		require.NoError(t, err)
		lines := c.apply("d", saved, backup.Options{Host: "c"})
		require.Contains(t, lines, "created workload kept")
		require.Regexp(t, "differs workload movable: .*Request.Force", lines)
		require.Equal(t, identity(kept), identity(c.attach("d", node.Request{ID: "kept", TAP: true})))
	})
}

func TestBackupBeforeTheFirstPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, err := nodetest.NewNetwork(t, time.Millisecond).Host("a").Join(t.Context(), node.Config{Password: "secret"})
		require.NoError(t, err)
		saved := backup.Cluster{
			Version:  backup.Version,
			Networks: []backup.Network{{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/24")}},
			Hosts:    []backup.Host{{Nickname: "a"}, {Nickname: "b"}},
		}

		_, err = n.Apply(t.Context(), saved, backup.Options{})
		require.ErrorContains(t, err, "this host has no peers")
		require.Empty(t, n.Parts().Networks.List())

		_, err = n.Apply(t.Context(), saved, backup.Options{Alone: true})
		require.NoError(t, err)
		require.Len(t, n.Parts().Networks.List(), 1)

		require.NoError(t, n.Connect(false, "b"))
		time.Sleep(time.Second)
		exported, err := n.Export(t.Context())
		require.NoError(t, err)
		require.Len(t, exported.Hosts, 2)
		require.NotEmpty(t, exported.Hosts[1].Missed)
	})
}

// TestApplyAfterInterruptions gives each attempt a little more time than the attempt before.
func TestApplyAfterInterruptions(t *testing.T) {
	for _, kill := range []bool{false, true} {
		inCluster(t, func(t *testing.T, c *cluster) {
			saved := c.export("a")
			for i := range 8 {
				w := declaredGuest(fmt.Sprint("vm", i), "", fmt.Sprintf("10.%d.1.1/12", 32+2*i))
				w.Addresses = append(w.Addresses, netip.MustParsePrefix(fmt.Sprintf("10.%d.1.2/12", 47-2*i)))
				w.Movable = i%2 == 0
				w.AllowTo = mustParse(t, "none")
				saved.Hosts[0].Workloads = append(saved.Hosts[0].Workloads, w)
			}

			for attempt := range time.Duration(4) {
				ctx, cancel := context.WithCancel(t.Context())
				n := c.nodes["a"]
				go func() { _, _ = n.Apply(ctx, saved, backup.Options{}) }()
				time.Sleep((5 + 2*attempt) * time.Millisecond)
				if kill {
					c.Host("a").Kill()
					c.join("a")
				}
				cancel()
				time.Sleep(6 * time.Second)
				require.Subset(t, saved.Hosts[0].Workloads, c.export("a").Hosts[0].Workloads, "a workload is complete or missing")
			}

			c.applyFully("a", saved, backup.Options{})
			require.Equal(t, saved, c.export("b"))
		})
	}
}

// TestApplyWhileTheClusterDialsIn reinstalls a first host, which lists no peers and applies a
// backup before the other hosts have found it.
func TestApplyWhileTheClusterDialsIn(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 100*time.Millisecond), t, map[string]*node.Node{}}
		join := func(host string, peers ...string) {
			n, err := c.Host(host).Join(t.Context(), node.Config{Password: "secret", IPv6: true, Peers: peers})
			require.NoError(t, err)
			c.nodes[host] = n
		}
		join("a")
		join("b", "a")
		time.Sleep(10 * time.Second)
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})

		saved := c.export("a")
		saved.Hosts = []backup.Host{{Nickname: "first", Workloads: saved.Hosts[0].Workloads}, {Nickname: "b"}}

		// With these records, the cluster's state takes several round trips to arrive.
		labels := map[string]string{"note": strings.Repeat("x", 60<<10)}
		for i := range 20 {
			c.attach("b", node.Request{ID: fmt.Sprint("large", i), TAP: true, Movable: true, Labels: labels})
		}
		c.attach("a", node.Request{ID: "vm", TAP: true, AllowTo: mustParse(t, "none")})

		join("first")
		time.AfterFunc(10*time.Second, func() { _ = c.nodes["b"].Connect(false, "first") })

		require.Regexp(t, "^differs workload vm: .*it has moved", c.apply("first", saved, backup.Options{}))
		require.Equal(t, []string{"a"}, c.hostsOf("vm"))
	})
}
