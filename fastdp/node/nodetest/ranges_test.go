package nodetest_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// inHosts is like inCluster, but starts no nodes.
func inHosts(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		for _, name := range []string{"a", "b", "c"} {
			c.Host(name)
		}
		test(t, c)
	})
}

// launch starts or restarts the node of a host, which gets an address of its own.
func (c *cluster) launch(host string, config node.Config) (*node.Node, error) {
	if n := c.nodes[host]; n != nil {
		require.NoError(c.t, n.Close())
	}
	tune := config.Tune
	config.Password, config.Tune = "secret", func(s *node.Settings) {
		if s.Expose = true; tune != nil {
			tune(s)
		}
	}
	n, err := c.Host(host).Join(c.t.Context(), config)
	c.nodes[host] = n
	return n, err
}

func (c *cluster) mustLaunch(host string, config node.Config) *node.Node {
	n, err := c.launch(host, config)
	require.NoError(c.t, err)
	time.Sleep(15 * time.Second)
	return n
}

// TestEnlargeRange follows the procedure in docs/guides/operating.md.
func TestEnlargeRange(t *testing.T) {
	inHosts(t, func(t *testing.T, c *cluster) {
		hosts := []string{"a", "b", "c"}
		config := node.Config{Peers: hosts, Range: netip.MustParsePrefix("10.32.0.0/25"), IPv6: true}
		for _, host := range hosts {
			c.mustLaunch(host, config)
		}
		_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		users := map[netip.Addr]string{}
		use := func(id string, addrs ...netip.Addr) {
			for _, addr := range addrs {
				require.Empty(t, users[addr], "%v is given to %s too", addr, id)
				users[addr] = id
			}
		}
		old := map[string]node.Workload{}
		for _, host := range hosts {
			old[host] = c.attach(host, node.Request{ID: "old" + host, Names: []string{"old" + host}})
			use(old[host].ID, addrsOf(old[host])...)
			use(host, old[host].Resolver)
		}
		web := c.attach("c", node.Request{ID: "web", Network: "shop", Service: "web"})
		virtual := c.Host("c").Resolve(web, "web")
		use("web", append(addrsOf(web), virtual...)...)

		range6, _ := c.nodes["a"].Parts().IPAM6.Prefixes()
		config.Range, config.Tune = netip.MustParsePrefix("10.32.0.0/24"), func(s *node.Settings) { s.IPAM6.Range = range6 }
		for _, host := range []string{"c", "b"} {
			n := c.mustLaunch(host, config)
			require.Contains(t, fmt.Sprint(n.Status().Problems), "10.32.0.0/24 overlaps the range 10.32.0.0/25")
			c.Host(host).AddNetNS("early")
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, err := n.Attach(ctx, node.Request{NetNS: "early"})
			cancel()
			require.ErrorContains(t, err, "10.32.0.0/24 overlaps the range 10.32.0.0/25")
			require.ElementsMatch(t, addrsOf(old["a"]), c.Host(host).Resolve(old[host], "olda"), "DNS works meanwhile")
			require.Equal(t, virtual, c.Host("c").Resolve(web, "web"))
		}
		use("meanwhile", addrsOf(c.attach("a", node.Request{ID: "meanwhile"}))...)
		c.mustLaunch("a", config)

		for i := range 150 { // more than the former range has
			w := c.attach(hosts[i%3], node.Request{ID: fmt.Sprint("new", i)})
			require.Equal(t, 24, w.Addresses[0].Bits())
			use(w.ID, addrsOf(w)...)
		}
		use("client", addrsOf(c.attach("b", node.Request{ID: "client", Network: "shop"}))...)
		require.Equal(t, virtual, c.Host("c").Resolve(web, "web"))
		for _, host := range hosts {
			st := c.nodes[host].Status()
			require.Empty(t, st.Problems)
			require.Empty(t, st.IPAM.Strays)
			require.Empty(t, st.IPAM6.Outdated)
			require.ElementsMatch(t, addrsOf(old["a"]), c.Host(host).Resolve(old[host], "olda"))
		}
		kept, _ := c.nodes["a"].Workload("olda")
		require.Equal(t, old["a"].Addresses, kept.Addresses)
		require.NoError(t, c.nodes["a"].Detach(t.Context(), "olda"))
		require.Equal(t, 24, c.attach("a", node.Request{ID: "olda"}).Addresses[0].Bits())
	})
}

func TestRangeMustContainRunningMembers(t *testing.T) {
	inHosts(t, func(t *testing.T, c *cluster) {
		_, err := c.mustLaunch("a", node.Config{}).Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		c.attach("a", node.Request{ID: "db", Network: "shop"})
		moved := node.Config{Range: netip.MustParsePrefix("10.99.0.0/16")}
		_, err = c.launch("a", moved)
		require.ErrorContains(t, err, "10.99.0.0/16 does not contain network shop")
		require.ErrorContains(t, err, "previous range 10.32.0.0/12")
		c.Host("a").RemoveNetNS("db")
		c.mustLaunch("a", moved)
		require.True(t, moved.Range.Contains(c.attach("a", node.Request{ID: "web"}).Addresses[0].Addr()))
	})
}

// TestHostStartedAlone checks that a host with the lowest name and no workloads adopts the cluster's ring.
func TestHostStartedAlone(t *testing.T) {
	named := func(name peer.Name, peers ...string) node.Config {
		return node.Config{Peers: peers, Tune: func(s *node.Settings) { s.Mesh.Name = name }}
	}
	for _, restart := range []bool{false, true} {
		inHosts(t, func(t *testing.T, c *cluster) {
			a := c.mustLaunch("a", named(5))
			c.mustLaunch("b", named(6, "a"))
			c.attach("a", node.Request{ID: "client"})
			lone, before := c.mustLaunch("c", named(1)), a.Status().Addresses
			require.Equal(t, before, lone.Status().Addresses)
			if restart {
				lone = c.mustLaunch("c", named(1, "a"))
			} else {
				require.NoError(t, lone.Connect(false, "a"))
			}
			time.Sleep(time.Minute)
			require.Equal(t, before, a.Status().Addresses)
			require.Len(t, lone.Status().Addresses, 1)
			require.NotEqual(t, before, lone.Status().Addresses)
			require.Equal(t, []peer.Name{5}, lone.Status().IPAM.Seeds)
		})
	}
}

// TestExposedHostLosesState checks that the host's interface in a network is taken over, or removed if the
// network was lost too.
func TestExposedHostLosesState(t *testing.T) {
	for _, peers := range [][]string{{"a"}, nil} {
		inHosts(t, func(t *testing.T, c *cluster) {
			c.mustLaunch("a", node.Config{})
			config := node.Config{Dir: t.TempDir(), Peers: peers}
			n := c.mustLaunch("b", config)
			shop, err := n.Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
			require.NoError(t, err)
			addrs, err := n.ExposeNetwork(t.Context(), "shop")
			require.NoError(t, err)
			require.NoError(t, n.Close())
			require.NoError(t, os.RemoveAll(config.Dir))

			n = c.mustLaunch("b", config)
			time.Sleep(2 * time.Minute)
			if peers == nil {
				require.Len(t, n.HostInterfaces(), 1)
				require.Empty(t, c.Host("b").HostPorts())
				_, err = n.Parts().Networks.Create(t.Context(), network.Network{Name: "shop", Subnet: shop.Subnet})
				require.NoError(t, err, "the address is free again")
				return
			}
			require.Len(t, n.HostInterfaces(), 2)
			require.Equal(t, addrs, n.HostInterfaces()[1].Addresses)
			for i := range 3 {
				require.NotEqual(t, addrs, c.attach("b", node.Request{ID: fmt.Sprint("db", i), Network: "shop"}).Addresses)
			}
		})
	}
}
