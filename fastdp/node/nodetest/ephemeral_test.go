package nodetest_test

import (
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/mesh"
)

// makeEphemeral restarts a host as an ephemeral host.
func (c *cluster) makeEphemeral(host string) *node.Node {
	require.NoError(c.t, c.nodes[host].Close())
	return c.joinEphemeral(host)
}

func (c *cluster) joinEphemeral(host string) *node.Node {
	n, err := c.Host(host).Join(c.t.Context(), node.Config{
		Password: "secret", Peers: []string{"a", "b", "c"}, Tune: func(s *node.Settings) {
			s.IPAM.ReclaimAfter = 10 * time.Minute
			s.Ephemeral = true
		},
	})
	require.NoError(c.t, err)
	c.nodes[host] = n

	time.Sleep(30 * time.Second)
	return n
}

// owned returns how many addresses each host owns, according to the given host.
func (c *cluster) owned(host string) map[string]uint64 {
	owned := map[string]uint64{}
	for _, e := range c.nodes[host].Parts().IPAM.Status().Entries {
		owned[e.Nickname] += e.Size
	}
	return owned
}

// watchDeparture returns a channel that receives how the next peer leaves the mesh, according to the given host.
func (c *cluster) watchDeparture(host string) <-chan mesh.PeerEventKind {
	departure := make(chan mesh.PeerEventKind, 1)
	go func() {
		for e := range c.nodes[host].Parts().Router.WatchPeers(c.t.Context()) {
			if e.Kind == mesh.PeerLeft || e.Kind == mesh.PeerFailed {
				departure <- e.Kind
				return
			}
		}
	}()
	synctest.Wait()
	return departure
}

func TestStopKeepsAllAddresses(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		time.Sleep(10 * time.Second) // for the spare addresses
		before := c.owned("a")

		require.NoError(t, c.nodes["b"].Close())
		time.Sleep(time.Second)
		require.Equal(t, before, c.owned("a"))
	})
}

func TestEphemeralHostLeavesAndRejoins(t *testing.T) {
	for name, reboot := range map[string]bool{"restart": false, "reboot": true} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.createShop()
				n := c.makeEphemeral("c")
				_, err := n.ExposeNetwork(t.Context(), "shop")
				require.NoError(t, err)
				exited := c.attach("c", node.Request{ID: "job", Network: "shop"})
				require.NoError(t, n.Unplug(t.Context(), "job"))
				before := n.HostInterfaces()
				departure := c.watchDeparture("a")

				require.NoError(t, n.Close())
				if reboot {
					c.Host("c").Reboot()
				}
				time.Sleep(time.Second)
				require.NotContains(t, c.owned("a"), "c")
				require.Equal(t, mesh.PeerLeft, <-departure)

				// Other hosts may now use every address that the host had.
				taken := []netip.Prefix{before[0].Addresses[0], before[1].Addresses[0], exited.Addresses[0]}
				c.attach("a", node.Request{ID: "one", Addresses: taken[:1]})
				c.attach("a", node.Request{ID: "two", Network: "shop", Addresses: taken[1:2]})
				c.attach("a", node.Request{ID: "three", Network: "shop", Addresses: taken[2:]})

				n = c.joinEphemeral("c")
				after := n.HostInterfaces()
				require.Len(t, after, 2)
				require.Equal(t, "shop", after[1].Network)
				for _, w := range append(after, c.attach("c", node.Request{ID: "job", Network: "shop"})) {
					require.Len(t, w.Addresses, 1)
					require.NotContains(t, taken, w.Addresses[0])
				}
				require.Empty(t, n.Status().Problems)
			})
		})
	}
}

func TestEphemeralHostGetsItsAddressBack(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		before := c.makeEphemeral("c").HostInterfaces()
		require.Equal(t, before, c.makeEphemeral("c").HostInterfaces())
	})
}

// Another host may be using the address by now. The offline times cover a whole retry cycle, because the links can
// return at any point in that cycle.
func TestEphemeralHostThatBootsOfflineWaitsForItsAddress(t *testing.T) {
	for offline := 3 * time.Minute; offline < 4*time.Minute+30*time.Second; offline += 5 * time.Second {
		t.Run(offline.String(), func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				before := c.makeEphemeral("c").HostInterfaces()
				require.NoError(t, c.nodes["c"].Close())

				c.Cut("c", "a")
				c.Cut("c", "b")
				n := c.joinEphemeral("c")
				time.Sleep(offline)
				require.Empty(t, n.Parts().IPAM.Owners())
				require.Error(t, n.Ready())

				c.Heal("c", "a")
				c.Heal("c", "b")
				time.Sleep(3 * time.Minute)
				require.NoError(t, n.Ready())
				require.Equal(t, before, n.HostInterfaces())
			})
		})
	}
}

func TestEphemeralHostDoesNotWaitForTheDeadOwnerOfItsAddress(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		before := c.makeEphemeral("c").HostInterfaces()
		owned := c.owned("a")
		require.NoError(t, c.nodes["c"].Close())
		time.Sleep(time.Second)

		heir := "a"
		if c.owned("b")["b"] > owned["b"] {
			heir = "b"
		}
		require.NoError(t, c.nodes[heir].Close())

		n := c.joinEphemeral("c")
		require.NoError(t, n.Ready())
		require.Len(t, n.HostInterfaces()[0].Addresses, 1)
		require.NotEqual(t, before[0].Addresses, n.HostInterfaces()[0].Addresses)
	})
}

func TestEphemeralHostStays(t *testing.T) {
	for name, prepare := range map[string]func(*cluster, *node.Node) error{
		"running workload": func(c *cluster, _ *node.Node) error {
			c.attach("c", node.Request{ID: "job"})
			return nil
		},
		"kept workload": func(c *cluster, n *node.Node) error {
			c.attach("c", node.Request{ID: "vm", TAP: true, Keep: true})
			return n.Unplug(c.t.Context(), "vm")
		},
		"route": func(c *cluster, n *node.Node) error {
			_, err := n.AddRoute(c.t.Context(), node.Route{Prefix: netip.MustParsePrefix("192.168.7.0/24")})
			return err
		},
		"manual name": func(c *cluster, n *node.Node) error {
			saved := c.export("c")
			printer := backup.Name{Name: "printer.weave.local", Address: netip.MustParseAddr("192.168.7.9")}
			saved.Hosts = []backup.Host{{Nickname: "c", Names: []backup.Name{printer}}}
			_, err := n.Apply(c.t.Context(), saved, backup.Options{Host: "c"})
			return err
		},
		"address of a client": func(c *cluster, n *node.Node) error {
			_, err := n.Parts().IPAM.Allocate(c.t.Context(), "client", netip.Prefix{})
			return err
		},
		"silent peers": func(c *cluster, _ *node.Node) error {
			c.Cut("c", "a")
			c.Cut("c", "b")
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				n := c.makeEphemeral("c")
				require.NoError(t, prepare(c, n))
				before := c.owned("c")

				require.NoError(t, n.Close())
				require.Equal(t, before, c.owned("c"))
			})
		})
	}
}

func TestEphemeralHostsThatStopTogetherStay(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, host := range []string{"a", "b", "c"} {
			c.attach(host, node.Request{ID: "job"})
			require.NoError(t, c.makeEphemeral(host).Detach(t.Context(), "job"))
		}
		before := c.owned("a")

		var closing sync.WaitGroup
		for _, n := range c.nodes {
			closing.Go(func() { _ = n.Close() }) // the next Join shows any damage
		}
		closing.Wait()

		for host := range c.nodes {
			require.Equal(t, before, c.owned(host))
		}
		c.joinEphemeral("b")
		c.attach("b", node.Request{ID: "alone"})
	})
}

func TestFailedEphemeralHostDoesNotTryToLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		_, err := hosts.Host("a").Join(t.Context(), node.Config{Password: "secret"})
		require.NoError(t, err)

		var log strings.Builder
		b, err := hosts.Host("b").Join(t.Context(), node.Config{
			Password: "another secret", Peers: []string{"a"}, Log: slog.New(slog.NewTextHandler(&log, nil)),
			Tune: func(s *node.Settings) { s.Ephemeral = true },
		})
		require.NoError(t, err)

		require.ErrorIs(t, b.Wait(t.Context()), mesh.ErrPassword)
		require.NotContains(t, log.String(), "ephemeral host")
	})
}
