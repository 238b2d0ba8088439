package nodetest_test

import (
	"encoding/json"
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

// The three leaves of a shop lose power, and boot while their hub is unreachable.
func TestSiteOfLeavesWorksAfterOfflineBoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		c.joinPeers("hub")
		_, err := c.nodes["hub"].Parts().Networks.Create(t.Context(), network.Network{Name: "shop"})
		require.NoError(t, err)

		onlyTill, err := allow.Parse("till:5432")
		require.NoError(t, err)
		requests := map[string]node.Request{
			"a": {ID: "till", Network: "shop", Names: []string{"till"}},
			"b": {ID: "db1", Network: "shop", Service: "db", AllowFrom: onlyTill},
			"c": {ID: "kiosk", Network: "shop", Names: []string{"kiosk"}},
		}

		open := func() map[string]node.Workload {
			for host := range requests {
				n, err := c.Host(host).Join(t.Context(), node.Config{
					Password: "secret", Peers: []string{"hub"}, Tune: func(s *node.Settings) { s.Mesh.Leaf = true },
				})
				require.NoError(t, err)
				c.nodes[host] = n
			}

			workloads := map[string]node.Workload{}
			for host, r := range requests {
				workloads[r.ID] = c.attach(host, r)
			}
			time.Sleep(20 * time.Second) // leaves get new names in batches
			return workloads
		}

		before := open()
		time.Sleep(time.Minute)
		for host := range requests {
			c.Cut(host, "hub")
			c.Host(host).Reboot()
		}

		began := time.Now()
		after := open()
		require.Less(t, time.Since(began), time.Minute)
		for id, w := range before {
			require.Equal(t, w.Addresses, after[id].Addresses)
		}

		till, db, kiosk := after["till"], after["db1"], after["kiosk"]
		require.Equal(t, addrsOf(kiosk), c.Host("a").Resolve(till, "kiosk"))
		virtual := c.Host("a").Resolve(till, "db")
		require.Len(t, virtual, 1)
		require.Equal(t, addrsOf(db), c.Host("a").Services("till")[virtual[0]])

		denied := func(client node.Workload) bool {
			attempt := allow.Connection{Source: addrsOf(client)[0], Destination: addrsOf(db)[0], Protocol: allow.TCP, Port: 5432}
			return c.nodes["b"].Decide(attempt).Denied
		}
		require.False(t, denied(till))
		require.True(t, denied(kiosk))

		c.attach("c", node.Request{ID: "another", Network: "shop"})
	})
}

// stopForAddressBook stops a node, and returns the address book that it has stored.
func (c *cluster) stopForAddressBook(host string) string {
	require.NoError(c.t, c.nodes[host].Close())
	s, err := store.Open(nodeext.Prefix(c.Host(host).Dir() + "/"))
	require.NoError(c.t, err)
	defer s.Close()

	var stored struct{ Book json.RawMessage }
	require.True(c.t, s.Get(store.KeyFormerPeers, &stored))
	return string(stored.Book)
}

// Only an operator can tell that a host is gone. After a reclaim, it may still be running behind a partition.
func TestReclaimedHostStaysInAddressBooks(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("c", node.Request{ID: "job"})
		absent := c.nodes["c"].Parts().Router.Self().Name
		c.Host("c").Crash()
		time.Sleep(15 * time.Minute)

		require.Len(t, c.nodes["a"].Status().IPAM.Peers, 2, "the ranges have been reclaimed")
		require.Contains(t, c.stopForAddressBook("a"), absent.String())
	})
}

func TestRemovedHostLeavesAllAddressBooks(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("c", node.Request{ID: "job"})
		removed := c.nodes["c"].Parts().Router.Self().Name
		c.Host("c").Crash()
		time.Sleep(time.Minute)

		_, err := c.nodes["a"].Parts().IPAM.TakeOver(t.Context(), removed)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		for _, host := range []string{"a", "b"} {
			require.NotContains(t, c.stopForAddressBook(host), removed.String())
		}
	})
}

// A host that starts alone also dials the stored addresses of its former neighbours.
func TestAbsentPeerIsListedOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for _, host := range []string{"a", "b", "c"} {
			require.NoError(t, c.nodes[host].Close())
		}
		c.Host("a").Reboot()
		c.join("a")

		unreachable := func() (subjects []string) {
			time.Sleep(time.Minute)
			for _, p := range c.nodes["a"].Status().ProblemDetails {
				if p.Code == problem.PeerUnreachable {
					subjects = append(subjects, p.Subject)
				}
			}
			return subjects
		}
		require.ElementsMatch(t, []string{"b:6783", "c:6783"}, unreachable())

		// A stored address is listed once the operator has asked for it.
		require.NoError(t, c.nodes["a"].Connect(false, "198.18.0.2"))
		require.ElementsMatch(t, []string{"b:6783", "c:6783", "198.18.0.2:6783"}, unreachable())
	})
}

func TestRefusedLaunchKeepsAddressBook(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		time.Sleep(time.Minute)
		before := c.stopForAddressBook("b")
		require.Contains(t, before, c.nodes["a"].Parts().Router.Self().Name.String())

		_, err := c.Host("b").Join(t.Context(), node.Config{
			Password: "secret", Ext: nodeext.Options{LaunchID: "another launch"},
			Tune: func(s *node.Settings) { s.Host.MTU = 10 },
		})
		require.ErrorContains(t, err, "MTU")
		require.Equal(t, before, c.stopForAddressBook("b"))
	})
}
