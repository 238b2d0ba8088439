package nodetest_test

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// All hosts are far apart, so only a backend on the client's own host is near.
func TestPreferNear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 40*time.Millisecond), t, map[string]*node.Node{}}
		hosts := []string{"a", "b", "c"}
		for _, name := range hosts {
			c.Host(name)
		}
		for _, name := range hosts {
			tune := func(s *node.Settings) { s.PreferNear = name == "a" }
			n, err := c.Host(name).Join(t.Context(), node.Config{Password: "secret", Peers: hosts, Tune: tune})
			require.NoError(t, err)
			c.nodes[name] = n
		}
		time.Sleep(5 * time.Second)

		client := c.attach("a", node.Request{ID: "client"})
		c.attach("b", node.Request{ID: "indifferent"})
		serve := func(host string) []netip.Addr {
			return addrsOf(c.attach(host, node.Request{ID: "web", Service: "web"}))
		}
		far := slices.Concat(serve("b"), serve("c"))
		virtual := c.Host("a").Resolve(client, "web")[0]
		used := func() []netip.Addr { return c.Host("a").Services("client")[virtual] }
		require.ElementsMatch(t, far, used(), "equally distant hosts share the load")

		near := serve("a")
		require.Equal(t, near, used())
		require.Len(t, c.Host("b").Services("indifferent")[virtual], 3)
		require.Len(t, c.Host("a").Resolve(client, "tasks.web"), 3, "DNS omits no address")

		setHealth := func(health node.Health) {
			require.NoError(t, c.nodes["a"].Update(t.Context(), "web", func(w *node.Workload) error {
				w.Health = health
				return nil
			}))
			synctest.Wait()
		}
		setHealth(node.Unhealthy)
		require.ElementsMatch(t, far, used(), "the far backends take over at once")
		setHealth("")
		require.Equal(t, near, used())
	})
}
