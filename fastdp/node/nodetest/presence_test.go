package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam"
)

// presenceOf returns what the host a says about another host, which must be listed.
func (c *cluster) presenceOf(host string) snapshot.PeerPresence {
	list := c.nodes["a"].Status().Presence
	for _, p := range list {
		if p.Nickname == host {
			return p
		}
	}
	require.Failf(c.t, "host not listed", "%s in %+v", host, list)
	return snapshot.PeerPresence{}
}

// powerOff stops a host without closing its connections.
func (c *cluster) powerOff(host string) {
	for other := range c.nodes {
		c.Cut(host, other)
	}
	c.Host(host).Reboot()
}

func TestDeadHostIsListedWhileItOwnsAnything(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("b", node.Request{ID: "web", Service: "web"})
		c.attach("b", node.Request{ID: "vm", TAP: true, Keep: true, Movable: true})
		require.EqualValues(t, "present", c.presenceOf("b").State)

		died := time.Now()
		c.powerOff("b")
		time.Sleep(5 * time.Minute)
		b := c.presenceOf("b")
		require.EqualValues(t, "unreachable", b.State)
		require.WithinRange(t, b.Since, died, died.Add(10*time.Second))
		require.Equal(t, []string{"addresses", "backends", "workloads"}, b.Owns)
		require.True(t, b.Expected)

		_, err := c.nodes["a"].Parts().IPAM.TakeOver(t.Context(), b.Peer)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		b = c.presenceOf("b")
		require.EqualValues(t, "gone", b.State)
		require.Equal(t, []string{"workloads"}, b.Owns)
		require.False(t, b.Expected)

		c.attach("c", node.Request{ID: "vm", TAP: true, Resume: true, Force: true})
		require.Len(t, c.nodes["a"].Status().Presence, 1, "only c remains")
	})
}

// withLaptop runs a test with the server a, which has no configured peers, and a leaf that owns addresses.
func withLaptop(t *testing.T, test func(t *testing.T, c *cluster, restartServer func())) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		join := func(host string, leaf bool, peers ...string) {
			n, err := c.Host(host).Join(t.Context(), node.Config{Password: "secret", Peers: peers, Tune: func(s *node.Settings) {
				s.Mesh.Leaf = leaf
				if leaf {
					s.IPAM.Bootstrap = ipam.Observer()
				}
			}})
			require.NoError(t, err)
			c.nodes[host] = n
		}

		join("a", false)
		c.attach("a", node.Request{ID: "db"})
		join("laptop", true, "a")
		c.attach("laptop", node.Request{ID: "editor"})
		time.Sleep(time.Minute)

		test(t, c, func() {
			require.NoError(t, c.nodes["a"].Close())
			join("a", false)
		})
	})
}

func TestLeafIsAway(t *testing.T) {
	withLaptop(t, func(t *testing.T, c *cluster, restartServer func()) {
		requireAway := func() {
			laptop := c.presenceOf("laptop")
			require.EqualValues(t, "away", laptop.State)
			require.False(t, laptop.Expected)

			st := c.nodes["a"].Status()
			require.Empty(t, st.Problems)
			require.Empty(t, st.Mesh.Targets, "the metrics would count a failed connection")
		}

		c.powerOff("laptop")
		time.Sleep(time.Hour)
		requireAway()

		restartServer()
		time.Sleep(time.Hour)
		requireAway()
		require.Zero(t, c.presenceOf("laptop").Since)
	})
}

func TestLeafIsExpectedIfAnythingDependsOnIt(t *testing.T) {
	for owns, offer := range map[string]func(*cluster){
		"backends": func(c *cluster) { c.attach("laptop", node.Request{ID: "web", Service: "web"}) },
		"routes": func(c *cluster) {
			c.Host("laptop").JoinLAN(netip.MustParsePrefix("192.168.7.1/24"), func(netip.Addr) bool { return true })
			c.addRoute("laptop", node.Route{Prefix: officeLAN})
		},
	} {
		t.Run(owns, func(t *testing.T) {
			withLaptop(t, func(t *testing.T, c *cluster, restartServer func()) {
				offer(c)
				time.Sleep(time.Minute)
				c.powerOff("laptop")

				for range 2 {
					time.Sleep(5 * time.Minute)
					laptop := c.presenceOf("laptop")
					require.EqualValues(t, "away", laptop.State)
					require.Equal(t, []string{"addresses", owns}, laptop.Owns)
					require.True(t, laptop.Expected)
					restartServer()
				}
			})
		})
	}
}
