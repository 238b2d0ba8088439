package nodetest_test

import (
	"encoding/json"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

// subjectsOf returns the subjects of a host's problems with a code.
func (c *cluster) subjectsOf(host string, code problem.Code) (subjects []string) {
	for _, p := range c.nodes[host].Status().ProblemDetails {
		if p.Code == code {
			subjects = append(subjects, p.Subject)
		}
	}
	return subjects
}

// isCutOff reports whether a workload without access rules cannot send to the outside.
func (c *cluster) isCutOff(w node.Workload) bool {
	return c.Decide(allow.Connection{Source: w.Addresses[0].Addr(), Destination: printer, Protocol: allow.TCP, Port: 80}).Denied
}

// removeWithoutA starts three hosts, and lets populate attach workloads to the network shop on host
// a. It then stops that host's node, and removes both the host and the network.
func (c *cluster) removeWithoutA(populate func()) network.Network {
	hosts := []string{"a", "b", "c"}
	for _, host := range hosts {
		c.Host(host)
	}
	for _, host := range hosts {
		c.join(host)
	}
	shop := c.create("b", network.Network{Name: "shop", Subnet: netip.MustParsePrefix("10.32.9.0/24")})
	populate()
	time.Sleep(time.Minute)

	name := c.nodes["a"].Status().Mesh.Name
	require.NoError(c.t, c.nodes["a"].Close())
	time.Sleep(time.Minute)
	b := c.nodes["b"].Parts()
	_, err := b.IPAM.TakeOver(c.t.Context(), name)
	require.NoError(c.t, err)

	time.Sleep(time.Minute)
	require.NoError(c.t, b.Networks.Remove(c.t.Context(), "shop"))
	return shop
}

func provokeLostNetwork(t *testing.T, c *cluster) (string, func()) {
	c.removeWithoutA(func() { c.attach("a", node.Request{ID: "vm", TAP: true, Keep: true, Network: "shop"}) })
	c.Host("a").Reboot()
	c.join("a")
	return "vm", func() { require.NoError(t, c.nodes["a"].Detach(t.Context(), "vm")) }
}

// The tests of package network show how the doubt arises, which takes more than a hundred removals.
func provokeDoubtfulNetwork(t *testing.T, c *cluster) (string, func()) {
	dir := t.TempDir()
	file, err := store.Open(nodeext.Prefix(dir + "/"))
	require.NoError(t, err)
	state := `{"networks":{"0123456789ab":{"id":"0123456789ab","name":"shop","subnet":"10.32.9.0/24","doubt":1}}}`
	require.NoError(t, file.Set(store.KeyNetworks, json.RawMessage(state)))
	require.NoError(t, file.Close())

	t.Cleanup(c.Host("a").Crash)
	c.start("a", node.Config{Dir: dir})
	return "shop", func() { c.create("a", network.Network{Name: "shop"}) }
}

func provokeDuplicateNetwork(t *testing.T, c *cluster) (string, func()) {
	a, _ := c.pair(nil)
	c.Cut("a", "b")
	duplicate := c.create("a", network.Network{Name: "shop"})
	c.create("b", network.Network{Name: "shop"})
	c.attach("b", node.Request{ID: "db", Network: "shop"})
	c.Heal("a", "b")
	return duplicate.ID, func() { require.NoError(t, a.Parts().Networks.Remove(t.Context(), duplicate.ID)) }
}

// The user gives a new network the name and the subnet of the removed network.
func TestMemberOfRemovedNetworkIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		var old node.Workload
		shop := c.removeWithoutA(func() {
			unique := []netip.Prefix{netip.MustParsePrefix("10.32.9.251/24")} // Decide finds a workload by its address
			old = c.attach("a", node.Request{ID: "old", Network: "shop", Addresses: unique, Names: []string{"old"}, Service: "web"})
		})
		time.Sleep(time.Minute)
		c.create("b", network.Network{Name: "shop", Subnet: shop.Subnet})
		vault := c.attach("b", node.Request{ID: "vault", Network: "shop"})

		c.join("a")
		time.Sleep(time.Minute)
		require.True(t, c.isCutOff(old))
		require.Equal(t, []string{"old"}, c.subjectsOf("a", problem.NetworkLost))
		require.Empty(t, c.Host("b").Resolve(vault, "old"))
		require.Empty(t, c.nodes["b"].Parts().Networks.Services())

		c.Host("a").Crash()
		c.join("a")
		require.True(t, c.isCutOff(old))
		require.False(t, c.isCutOff(c.attach("a", node.Request{ID: "new", Network: "shop"})))
	})
}

// Two clusters with the same subnet are joined. The younger network waits until the subnet is free.
func TestCutOffIsReversible(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		a, b := c.start("a", node.Config{}), c.start("b", node.Config{})
		subnet := netip.MustParsePrefix("10.32.9.0/24")
		c.create("b", network.Network{Name: "bank", Subnet: subnet})
		vault := c.attach("b", node.Request{
			ID: "vault", Network: "bank", NoResolver: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.9.200/24")},
		})
		shop := c.create("a", network.Network{Name: "shop", Subnet: subnet})
		db := c.attach("a", node.Request{ID: "db", Network: "shop", Names: []string{"db"}})
		surplus := netip.MustParsePrefix("192.168.99.0/24")
		c.addRoute("a", node.Route{Prefix: officeLAN, Network: "shop"})
		c.addRoute("a", node.Route{Prefix: surplus, Network: "shop"})

		require.NoError(t, a.Connect(false, "b"))
		time.Sleep(2 * time.Minute)
		require.True(t, c.isCutOff(db))
		require.False(t, c.isCutOff(vault))
		require.Empty(t, b.Status().Routes)
		require.Len(t, c.subjectsOf("a", problem.RouteDown), 2)
		require.NoError(t, a.RemoveRoute(t.Context(), node.Route{Prefix: surplus, Network: shop.ID}))

		require.NoError(t, b.Detach(t.Context(), "vault"))
		require.NoError(t, b.Parts().Networks.Remove(t.Context(), "bank"))
		time.Sleep(time.Minute)
		require.False(t, c.isCutOff(db))
		require.Equal(t, addrsOf(db), c.Host("a").Resolve(db, "db"))
		require.Len(t, b.Status().Routes, 1)
		require.Empty(t, c.subjectsOf("a", problem.NetworkLost))
	})
}

func TestGuestOfOlderTrialDoesNotCutOffCluster(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		subnet := netip.MustParsePrefix("10.32.9.0/24")
		trial := c.start("x", node.Config{Password: "secret"})
		c.create("x", network.Network{Name: "trial", Subnet: subnet})
		c.attach("x", node.Request{ID: "vm", TAP: true, Keep: true, Network: "trial"})
		time.Sleep(time.Minute)

		c.create("a", network.Network{Name: "shop", Subnet: subnet})
		c.attach("a", node.Request{ID: "db", Network: "shop"})
		c.attach("b", node.Request{ID: "web", Network: "shop"})

		require.NoError(t, trial.Connect(false, "a"))
		time.Sleep(time.Minute)
		require.Equal(t, []string{"vm"}, c.subjectsOf("x", problem.NetworkLost))
		require.Empty(t, c.subjectsOf("a", problem.NetworkLost))
	})
}

func TestRestoredGatewayRecoversItsRoutes(t *testing.T) {
	withRestorableHost(t, func(t *testing.T, c *restorable) {
		removed := node.Route{Prefix: netip.MustParsePrefix("192.168.98.0/24")}
		added := node.Route{Prefix: netip.MustParsePrefix("192.168.99.0/24"), Network: "shop"}
		c.addRoute("r", removed)
		c.addRoute("r", node.Route{Prefix: officeLAN, NoMasquerade: true, Inbound: true})
		backup := c.backUp()

		c.create("a", network.Network{Name: "shop"})
		c.addRoute("r", added)
		c.addRoute("r", node.Route{Prefix: officeLAN})
		require.NoError(t, c.nodes["r"].RemoveRoute(t.Context(), removed))

		c.restoreAlone(backup)
		c.rejoin()
		time.Sleep(time.Minute)
		for _, host := range []string{"a", "r"} {
			routes := c.nodes[host].Status().Routes
			require.Len(t, routes, 2)
			require.Equal(t, officeLAN, routes[0].Prefix)
			require.False(t, routes[0].Gateways[0].Inbound)
			require.Equal(t, added.Prefix, routes[1].Prefix)
			require.True(t, routes[1].Gateways[0].Via.IsValid())
		}
	})
}

func TestForceParksWorkloadWithoutHostAndNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		c.removeWithoutA(func() {
			c.attach("a", node.Request{ID: "db", Network: "shop"})
			c.Cut("a", "b")
			c.Cut("a", "c")
			c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Network: "shop"})
		})
		c.Heal("a", "b")
		c.join("a")
		time.Sleep(time.Minute)
		c.Host("a").Reboot()
		time.Sleep(2 * time.Minute)

		_, err := c.nodes["b"].Attach(t.Context(), node.Request{ID: "vm", TAP: true, Movable: true, Force: true})
		require.ErrorIs(t, err, network.ErrNotFound)
		require.Equal(t, []string{"vm"}, c.subjectsOf("b", problem.NetworkLost))
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "vm"))
	})
}
