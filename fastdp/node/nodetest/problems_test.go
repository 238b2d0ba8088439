package nodetest_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// A provocation causes a problem on host a, and returns the subject that the problem must have. It may also
// return a function that removes the cause.
type provocation func(t *testing.T, c *cluster) (subject string, repair func())

// start starts a node with a password.
func (c *cluster) start(host string, config node.Config) *node.Node {
	config.Password = "secret"
	n, err := c.Host(host).Join(c.t.Context(), config)
	require.NoError(c.t, err)
	c.nodes[host] = n
	return n
}

// startWeaveNet starts a peer that has the password, but only the legacy handshake.
func (c *cluster) startWeaveNet(host string, targets ...string) (stop func()) {
	router, err := mesh.New(mesh.Config{
		Name: peer.Random(), Network: c.Host(host).TCP(), Listen: netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort),
		Targets: targets, Password: []byte("secret"), NoDeltas: true, MinSecurity: mesh.SecurityLegacy,
	})
	require.NoError(c.t, err)

	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = router.Run(ctx) })
	c.t.Cleanup(running.Wait)

	return func() {
		cancel()
		running.Wait()
	}
}

// pair starts the hosts a and b as one cluster.
func (c *cluster) pair(tuneB func(*node.Settings)) (a, b *node.Node) {
	c.Host("b")
	a, b = c.start("a", node.Config{Peers: []string{"b"}}), c.start("b", node.Config{Peers: []string{"a"}, Tune: tuneB})
	time.Sleep(10 * time.Second)
	return a, b
}

func (c *cluster) create(host string, n network.Network) network.Network {
	created, err := c.nodes[host].Parts().Networks.Create(c.t.Context(), n)
	require.NoError(c.t, err)
	return created
}

var provocations = map[problem.Code]provocation{
	problem.PeerUnreachable: func(t *testing.T, c *cluster) (string, func()) {
		c.Host("b")
		a := c.start("a", node.Config{Peers: []string{"b"}})
		time.Sleep(time.Minute)
		return a.Status().Mesh.Targets[0].Address, func() { require.NoError(t, a.Forget("b")) }
	},
	problem.PeerLacksPAKE: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		stop := c.startWeaveNet("weave", "a")
		time.Sleep(time.Second)

		return c.nodes["a"].Status().Mesh.Ended[0].Address.Addr().String(), func() {
			stop()
			c.start("weave", node.Config{Peers: []string{"a"}}) // the host is migrated
		}
	},
	problem.SecurityLowered: func(t *testing.T, c *cluster) (string, func()) {
		a := c.start("a", node.Config{Tune: func(s *node.Settings) { s.Mesh.MinSecurity = mesh.SecurityLegacy }})
		return "", func() { require.NoError(t, a.Parts().Router.SetMinSecurity(mesh.SecurityPAKE)) }
	},
	problem.PeerReplaced: func(t *testing.T, c *cluster) (string, func()) {
		a, b := c.pair(nil)
		c.attach("b", node.Request{ID: "web"})
		former := b.Status().Mesh
		time.Sleep(time.Minute)
		c.Host("b").Crash()

		sameNickname := func(s *node.Settings) { s.Mesh.Nickname = former.Nickname }
		c.start("rebuilt", node.Config{Peers: []string{"a"}, Tune: sameNickname})
		return former.Name.String(), func() {
			_, err := a.Parts().IPAM.TakeOver(t.Context(), former.Name)
			require.NoError(t, errors.Join(err, a.Forget("b")))
		}
	},
	problem.StateSetAside: func(t *testing.T, c *cluster) (string, func()) {
		bootAs := func(name peer.Name) {
			c.Host("a").Reboot()
			c.start("a", node.Config{Tune: func(s *node.Settings) { s.Mesh.Name = name }})
		}

		bootAs(oldName)
		c.attach("a", node.Request{ID: "vm", TAP: true, Keep: true})
		bootAs(otherName)
		return oldName.String(), func() { bootAs(oldName) }
	},
	problem.PeerNameConflict: func(t *testing.T, c *cluster) (string, func()) {
		name := peer.MustParse("02:00:00:00:00:01")
		named := func(s *node.Settings) { s.Mesh.Name = name }
		c.start("a", node.Config{Tune: named})
		c.start("b", node.Config{Tune: named})
		c.attach("b", node.Request{ID: "web"}) // without a workload, the copy would stop
		require.NoError(t, c.nodes["b"].Connect(false, "a"))
		return name.String(), nil
	},
	problem.RepairFailed: func(t *testing.T, c *cluster) (string, func()) {
		check := func(context.Context, node.Workload) error { return errors.New("check failed") }
		a := c.start("a", node.Config{Setup: func(n *node.Node) error { n.Hook(node.Hooks{Check: check}); return nil }})
		c.attach("a", node.Request{ID: "web"})
		return "", func() { require.NoError(t, a.Detach(t.Context(), "web")) }
	},
	problem.InterfaceMissing: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{Tune: func(s *node.Settings) { s.Grace = time.Hour }})
		require.NoError(t, c.Host("a").RemovePort(c.attach("a", node.Request{ID: "web"}).Port))
		return "web", func() { c.attach("a", node.Request{ID: "web"}) }
	},
	problem.StoreFailed: provokeStoreFailed,
	problem.ShortcutInactive: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{Tune: func(s *node.Settings) { s.Shortcut.Encapsulate = true }})
		return "", nil
	},
	problem.AddressConflict: func(t *testing.T, c *cluster) (string, func()) {
		a, b := c.start("a", node.Config{}), c.start("b", node.Config{})
		addr := []netip.Prefix{netip.MustParsePrefix("10.32.0.9/12")}
		c.attach("a", node.Request{ID: "web", Addresses: addr})
		c.attach("b", node.Request{ID: "db", Addresses: addr})
		require.NoError(t, a.Connect(false, "b"))
		return "10.32.0.9", func() {
			require.NoError(t, errors.Join(a.Detach(t.Context(), "web"), b.Detach(t.Context(), "db")))
		}
	},
	problem.AddressOutdated: func(t *testing.T, c *cluster) (string, func()) {
		in := func(prefix string) node.Config {
			return node.Config{Tune: func(s *node.Settings) { s.IPAM6.Range = netip.MustParsePrefix(prefix) }}
		}
		c.start("a", in("fd00:1::/48"))
		c.attach("a", node.Request{ID: "web"})
		c.Host("a").Crash()
		a := c.start("a", in("fd00:2::/48"))
		return "web", func() { require.NoError(t, a.Detach(t.Context(), "web")) }
	},
	problem.RingConflict: func(t *testing.T, c *cluster) (string, func()) {
		a := c.start("a", node.Config{})
		c.start("b", node.Config{Range: netip.MustParsePrefix("10.64.0.0/12")})
		c.attach("a", node.Request{ID: "web"})
		c.attach("b", node.Request{ID: "db"})
		require.NoError(t, a.Connect(false, "b"))
		return "10.32.0.0/12", nil
	},
	problem.AllocationPaused: func(t *testing.T, c *cluster) (string, func()) {
		c.Host("b")
		c.start("a", node.Config{Peers: []string{"b"}})
		return "10.32.0.0/12", func() { c.start("b", node.Config{Peers: []string{"a"}}) }
	},
	problem.MajorityLost: func(t *testing.T, c *cluster) (string, func()) {
		soon := func(s *node.Settings) { s.IPAM.ReclaimAfter = 10 * time.Minute }
		c.start("b", node.Config{Tune: soon})
		c.attach("b", node.Request{ID: "db"})
		a := c.start("a", node.Config{Peers: []string{"b"}, Tune: soon})
		c.attach("a", node.Request{ID: "web"})
		time.Sleep(time.Minute)
		c.Host("b").Crash()
		time.Sleep(time.Minute)
		return "10.32.0.0/12", func() {
			require.NoError(t, a.Forget("b"))
			_, err := a.Parts().IPAM.TakeOverUnreachable(t.Context())
			require.NoError(t, err)
		}
	},
	problem.SubnetFull: func(t *testing.T, c *cluster) (string, func()) {
		a, b := c.pair(nil)
		shop := c.create("a", network.Network{Name: "shop", Subnet: netip.MustParsePrefix("10.33.0.0/29")})
		time.Sleep(time.Second)
		for i := range 6 {
			c.attach("b", node.Request{ID: fmt.Sprint("web", i), Network: "shop", NoResolver: true})
		}
		c.Host("a").AddNetNS("late")
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		_, err := a.Attach(ctx, node.Request{NetNS: "late", Network: "shop", NoResolver: true})
		require.ErrorIs(t, err, ipam.ErrExhausted)
		return shop.Subnet.String(), func() { require.NoError(t, b.Detach(t.Context(), "web0")) }
	},
	problem.NetworkLost:      provokeLostNetwork,
	problem.NetworkInDoubt:   provokeDoubtfulNetwork,
	problem.NetworkDuplicate: provokeDuplicateNetwork,
	problem.NetworkConflict: func(t *testing.T, c *cluster) (string, func()) {
		a, _ := c.pair(nil)
		c.Cut("a", "b")
		shop := c.create("a", network.Network{Name: "shop"})
		c.create("b", network.Network{Name: "shop"})
		c.attach("a", node.Request{ID: "web", Network: "shop"})
		c.attach("b", node.Request{ID: "db", Network: "shop"})
		c.Heal("a", "b")
		return "shop", func() {
			require.NoError(t, a.Detach(t.Context(), "web"))
			require.NoError(t, a.Parts().Networks.Remove(t.Context(), shop.ID))
		}
	},
	problem.NetworkUnenforced: func(t *testing.T, c *cluster) (string, func()) {
		a := c.start("a", node.Config{})
		c.create("a", network.Network{Name: "shop"})
		b := c.start("b", node.Config{Tune: func(s *node.Settings) { s.IPAM.Universe, s.Expose = netip.Prefix{}, false }})
		require.NoError(t, a.Connect(false, "b"))
		return b.Status().Mesh.Name.String() + "(b)", nil
	},
	problem.RouteInDoubt: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		var lost atomic.Bool
		c.Host("a").JoinLAN(netip.PrefixFrom(gatewayAddrs["a"], 24), func(netip.Addr) bool { return !lost.Load() })
		c.Host("a").SendToLAN(printer)
		c.addRoute("a", node.Route{Prefix: officeLAN})
		time.Sleep(time.Minute)
		lost.Store(true)
		c.Host("a").SendToLAN(printer)
		return officeLAN.String(), func() { lost.Store(false) }
	},
	problem.RouteStillClosed: func(t *testing.T, c *cluster) (string, func()) {
		_, err := c.start("a", node.Config{}).Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		inShop, exit := node.Route{Prefix: officeLAN, Network: "shop"}, node.Route{Prefix: netip.MustParsePrefix("0.0.0.0/0")}
		c.addRoute("a", exit)
		c.addRoute("a", inShop)
		c.removeRoute("a", inShop)
		return officeLAN.String(), func() { require.NoError(t, c.nodes["a"].Unrestrict(t.Context(), exit)) }
	},
	problem.RouteDown: func(t *testing.T, c *cluster) (string, func()) {
		c.pair(nil)
		c.addRoute("b", node.Route{Prefix: officeLAN})
		c.Cut("a", "b")
		return officeLAN.String(), func() { c.Heal("a", "b") }
	},
	problem.ExitMissing: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		c.attach("a", node.Request{ID: "web", Routes: node.ExitRoutes})
		return "web", func() { c.addRoute("a", node.Route{Prefix: netip.MustParsePrefix("0.0.0.0/0")}) }
	},
	problem.NameIgnored: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		c.attach("a", node.Request{ID: "web", Names: []string{"api.v2"}})
		return "web", func() { c.attach("a", node.Request{ID: "web", Names: []string{"api"}}) }
	},
	problem.ProtectionReduced: func(t *testing.T, c *cluster) (string, func()) {
		restart := func() {
			c.Host("a").Crash()
			c.start("a", node.Config{})
		}
		c.start("a", node.Config{Tune: func(s *node.Settings) { s.Host.SpoofGuard = true }})
		restart()
		return "spoof guard", restart
	},
	problem.RulesDoubtful: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "db:53,internet")})
		return "job allow-to", func() { c.update("a", "job", func(w *node.Workload) { w.AllowTo = mustParse(t, "db:53") }) }
	},
	problem.RulesSpoofable: func(t *testing.T, c *cluster) (string, func()) {
		withoutRange := func(s *node.Settings) { s.IPAM.Universe = netip.Prefix{} }
		c.Host("b")
		c.start("a", node.Config{})
		c.attach("a", node.Request{ID: "db", AllowFrom: mustParse(t, "web")})
		c.start("b", node.Config{Peers: []string{"a"}, Tune: withoutRange})
		return "", func() {
			c.Host("b").Crash()
			c.start("b", node.Config{Peers: []string{"a"}})
		}
	},
	problem.RulesLost: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		c.Host("a").Seal(c.attach("a", node.Request{ID: "db"}).Port) // as if the state file had lost the lists
		c.Host("a").Crash()
		c.start("a", node.Config{})
		return "db", func() { c.attach("a", node.Request{ID: "db", AllowFrom: mustParse(t, "none")}) }
	},
	problem.SettingChanged: func(t *testing.T, c *cluster) (string, func()) {
		c.start("a", node.Config{})
		c.attach("a", node.Request{ID: "web"})
		c.Host("a").Crash()
		c.start("a", node.Config{Tune: func(s *node.Settings) { s.NoDNS = true }})
		return "DNS domain", func() { c.Host("a").RemoveNetNS("web") }
	},
	problem.SettingMismatch: func(t *testing.T, c *cluster) (string, func()) {
		c.pair(func(s *node.Settings) { s.Host.MTU = 1300 })
		return "MTU", func() {
			c.Host("b").Reboot()
			c.start("b", node.Config{Peers: []string{"a"}})
		}
	},
	problem.AddressUnreserved: func(t *testing.T, c *cluster) (string, func()) {
		a, b := c.pair(nil)
		vm := c.attach("b", node.Request{ID: "vm", TAP: true, Movable: true, NoResolver: true})
		lost := b.Status().Mesh.Name

		// Like a station, this peer has an allocator and knows nothing about movable workloads.
		router, err := mesh.New(mesh.Config{Name: peer.Random(), Network: c.Host("old").TCP(), Targets: []string{"a"}, Password: []byte("secret")})
		require.NoError(t, err)
		allocator, err := ipam.New(ipam.Config{Bus: router, Universe: vm.Addresses[0].Masked(), Store: new(ipam.MemStore)})
		require.NoError(t, err)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { _ = router.Run(t.Context()) })
		running.Go(func() { _ = allocator.Run(t.Context()) })
		time.Sleep(time.Minute)
		require.False(t, slices.ContainsFunc(a.Status().ProblemDetails, func(p problem.Problem) bool { return p.Code == problem.AddressUnreserved }))

		c.Host("b").Reboot()
		time.Sleep(time.Minute)
		_, err = allocator.TakeOver(t.Context(), lost)
		require.NoError(t, err)
		return vm.Addresses[0].Addr().String(), nil
	},
	problem.WorkloadStranded: func(t *testing.T, c *cluster) (string, func()) {
		c.pair(nil)
		c.attach("b", node.Request{ID: "vm", TAP: true, Movable: true})
		c.Host("b").Reboot()
		return "vm", func() { c.start("b", node.Config{Peers: []string{"a"}}) }
	},
	problem.SubnetShared: func(t *testing.T, c *cluster) (string, func()) {
		a := c.start("a", node.Config{})
		c.attach("a", node.Request{ID: "web", Subnet: netip.MustParsePrefix("10.33.0.0/24")})
		return "10.33.0.0/24", func() { require.NoError(t, a.Detach(t.Context(), "web")) }
	},
}

// TestProblems provokes each kind of problem, and checks that it is listed for as long as its cause lasts.
func TestProblems(t *testing.T) {
	for code, provoke := range provocations {
		t.Run(string(code), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
				subject, repair := provoke(t, c)
				time.Sleep(2 * time.Minute)
				st := c.nodes["a"].Status()
				i := slices.IndexFunc(st.ProblemDetails, func(p problem.Problem) bool { return p.Code == code && p.Subject == subject })
				require.GreaterOrEqual(t, i, 0, "want the subject %q in %#v", subject, st.ProblemDetails)
				p := st.ProblemDetails[i]
				require.NotEmpty(t, p.Remedy)
				require.Equal(t, p.Warning, slices.Contains(st.Warnings, p.Text))
				require.Equal(t, !p.Warning, slices.Contains(st.Problems, p.Text))
				if repair != nil {
					repair()
					time.Sleep(2 * time.Minute)
					require.Empty(t, c.nodes["a"].Status().ProblemDetails)
				}
			})
		})
	}
}

// TestEveryProblemIsProvoked makes the author of a new code add a provocation, or say why there is none.
func TestEveryProblemIsProvoked(t *testing.T) {
	needsKernel := []problem.Code{
		problem.MeshFailed, problem.DatapathFailed, problem.EncryptionFailed, problem.FirewallBlocks, problem.FirewallMayBlock,
		problem.GuardInactive, problem.RefusalFailed, problem.AddressTakeover, problem.IPv6Disabled, problem.HostAddressMissing,
		problem.PortNotMapped, problem.RouteUnused, problem.RoutingRefused, problem.DNSNotListening, problem.DNSPortNotShared,
		problem.DNSOverloaded, problem.ConnectionsLimited, problem.GroupsLimited, problem.MACChanged, problem.AddressUndeclared,
		problem.DNSClientRefused, problem.HostNotExposed,
	}
	for _, k := range problem.Kinds() {
		if k.Code == problem.PeerOutdated { // it needs an old release; packages mesh and diagnose test it
			continue
		}
		require.NotEqual(t, provocations[k.Code] != nil, slices.Contains(needsKernel, k.Code), k.Code)
	}
}

// Setup sees the state that a caller sees if it is faster than the goroutines that Join has started.
func TestStartingEnginesAreNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 0), t, map[string]*node.Node{}}
		var st node.Status
		c.start("a", node.Config{Setup: func(n *node.Node) error {
			st = n.Status()
			return nil
		}})

		require.NotEmpty(t, st.Mesh.Problems, "the router does not run yet")
		require.Empty(t, st.ProblemDetails)
	})
}

func TestProblemsOfHooks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 0), t, map[string]*node.Node{}}
		own := problem.Kind{Code: "backup-overdue", Remedy: "make a backup"}.New("db", "no backup of %s", "db")
		a := c.start("a", node.Config{Setup: func(n *node.Node) error {
			n.Hook(node.Hooks{Problems: func() []problem.Problem { return []problem.Problem{own} }})
			return nil
		}})
		time.Sleep(time.Minute)
		require.Equal(t, []problem.Problem{own}, a.Status().ProblemDetails)
		require.Equal(t, []string{"no backup of db"}, a.Status().Problems)
	})
}
