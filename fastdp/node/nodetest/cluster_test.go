package nodetest_test

import (
	"context"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
)

// cluster is three simulated hosts that list each other as peers.
type cluster struct {
	*nodetest.Network
	t     *testing.T
	nodes map[string]*node.Node
}

func inCluster(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		hosts := []string{"a", "b", "c"}
		for _, name := range hosts {
			c.Host(name)
		}
		for _, name := range hosts {
			c.join(name)
		}
		time.Sleep(5 * time.Second)
		test(t, c)
	})
}

func (c *cluster) join(host string) { c.joinPeers(host, "a", "b", "c") }

func (c *cluster) joinPeers(host string, peers ...string) {
	n, err := c.Host(host).Join(c.t.Context(), node.Config{
		Password: "secret", Peers: peers, Tune: func(s *node.Settings) { s.IPAM.ReclaimAfter = 10 * time.Minute },
	})
	require.NoError(c.t, err)
	c.nodes[host] = n
}

func (c *cluster) attach(host string, r node.Request) node.Workload {
	if !r.TAP {
		r.NetNS = r.ID
		c.Host(host).AddNetNS(r.ID)
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	w, err := c.nodes[host].Attach(ctx, r)
	require.NoError(c.t, err)
	time.Sleep(time.Second) // for gossip
	return w
}

func TestNamesAndServicesAcrossHosts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.nodes["a"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		web := c.attach("b", node.Request{ID: "web", Network: "shop", Service: "web"})
		client, vm := c.attach("a", node.Request{ID: "client", Network: "shop"}), c.attach("a", node.Request{ID: "vm", TAP: true, Network: "shop"})
		a := c.Host("a")
		virtual := a.Resolve(client, "web")
		require.Len(t, virtual, 1)
		require.Equal(t, map[netip.Addr][]netip.Addr{virtual[0]: addrsOf(web)}, a.Services("client"))
		require.Equal(t, addrsOf(web), a.Resolve(vm, "web"), "a guest gets the backends")
		require.Empty(t, c.nodes["a"].Status().Problems)

		c.Host("b").Crash()
		time.Sleep(2 * time.Second)
		c.join("b")
		for range 60 {
			require.Equal(t, virtual, a.Resolve(client, "web"), "the name outlasts a restart")
			require.Equal(t, addrsOf(web), a.Services("client")[virtual[0]])
			time.Sleep(time.Second)
		}

		a.Crash()
		require.Empty(t, a.Resolve(client, "web"), "the resolver is down")
		require.Equal(t, addrsOf(web), a.Services("client")[virtual[0]], "the rules are in the kernel")
	})
}

func TestHealth(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		client := c.attach("a", node.Request{ID: "client"})
		one, two := c.attach("b", node.Request{ID: "one", Names: []string{"db"}}), c.attach("c", node.Request{ID: "two", Names: []string{"db"}})
		both := append(addrsOf(one), addrsOf(two)...)
		update := func(host, id string, health node.Health, names ...string) []netip.Addr {
			require.NoError(t, c.nodes[host].Update(t.Context(), id, func(w *node.Workload) error {
				w.Health, w.Names = health, names
				return nil
			}))
			time.Sleep(time.Second)
			return c.Host("a").Resolve(client, "db")
		}
		require.Equal(t, addrsOf(two), update("b", "one", node.Unhealthy, "db"))
		require.ElementsMatch(t, both, update("c", "two", node.Unhealthy, "db"), "no workload is healthy")
		require.Equal(t, addrsOf(two), update("c", "two", "", "db"))

		require.Equal(t, addrsOf(two), update("b", "one", ""))
		require.NoError(t, c.nodes["b"].Parts().Names.Register("db.weave.local", "one", addrsOf(one)[0]))
		require.ElementsMatch(t, both, update("b", "one", ""), "it has recovered while it had no names of its own")
	})
}

func TestPartition(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		client := c.attach("a", node.Request{ID: "client"})
		c.Cut("c", "a")
		c.Cut("c", "b")
		db := c.attach("c", node.Request{ID: "db", Names: []string{"db"}})
		time.Sleep(2 * time.Minute)
		require.Empty(t, c.Host("a").Resolve(client, "db"))
		require.NotEmpty(t, c.nodes["c"].Status().Problems)
		c.Heal("c", "b")
		time.Sleep(3 * time.Minute)
		require.Equal(t, addrsOf(db), c.Host("a").Resolve(client, "db"))
	})
}

// TestReboot checks that a workload gets its address back after a reboot, but not if another host has reused it.
func TestReboot(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		db := c.attach("b", node.Request{ID: "db"})
		c.Host("b").Reboot()
		c.join("b")
		require.Equal(t, db.Addresses, c.attach("b", node.Request{ID: "db"}).Addresses)

		c.Host("b").Reboot()
		time.Sleep(20 * time.Minute)
		c.attach("a", node.Request{ID: "successor", Addresses: db.Addresses})
		c.join("b")
		require.NotEqual(t, db.Addresses, c.attach("b", node.Request{ID: "db"}).Addresses)
	})
}

func TestLeave(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		n := c.nodes["c"]
		_, err := n.Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)
		c.attach("c", node.Request{ID: "db", Network: "shop"})
		require.NoError(t, n.Detach(t.Context(), "db"))
		require.NoError(t, n.Leave(t.Context()))
		require.Empty(t, n.HostInterfaces())
		_, err = n.Attach(t.Context(), node.Request{NetNS: "db"})
		require.ErrorIs(t, err, ipam.ErrReleased)
		require.NoError(t, n.Close())
		time.Sleep(time.Second)
		for _, e := range c.nodes["a"].Status().IPAM.Entries {
			require.NotEqual(t, "c", e.Nickname)
		}
	})
}

func TestRefusedAtStart(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		n, err := c.Host("d").Join(t.Context(), node.Config{Password: "wrong", Peers: []string{"a"}})
		require.NoError(t, err)
		_, err = n.Attach(t.Context(), node.Request{ID: "vm", TAP: true})
		require.ErrorIs(t, err, mesh.ErrPassword)
		require.ErrorIs(t, n.Wait(t.Context()), mesh.ErrPassword)
		require.ErrorIs(t, n.Close(), mesh.ErrPassword)
	})
}

// TestCopiedFiles checks that a host with a copy of another host's files does not take that host's name.
func TestCopiedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts, original, copied := nodetest.NewNetwork(t, time.Millisecond), t.TempDir(), t.TempDir()
		join := func(host, dir string) *node.Node {
			n, err := hosts.Host(host).Join(t.Context(), node.Config{Dir: dir, Plaintext: true})
			require.NoError(t, err)
			require.NoError(t, n.Close())
			return n
		}
		first := join("a", original)
		require.NoError(t, os.CopyFS(copied, os.DirFS(original)))
		require.NotEqual(t, first.Parts().Router.Self().Name, join("b", copied).Parts().Router.Self().Name)
	})
}

func TestCloseCancelsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, time.Millisecond).Host("a")
		n, err := host.Join(t.Context(), node.Config{Plaintext: true, Peers: []string{"down"}})
		require.NoError(t, err)
		host.AddNetNS("db")
		failed := make(chan error)
		go func() {
			_, err := n.Attach(context.Background(), node.Request{NetNS: "db"})
			failed <- err
		}()
		time.Sleep(time.Minute) // there is no majority for an address ring
		require.Error(t, n.Ready())
		require.NotEmpty(t, n.Status().Problems)
		require.NoError(t, n.Close())
		require.ErrorContains(t, <-failed, "the node has stopped")
		require.Empty(t, host.Interfaces("db"))
	})
}
