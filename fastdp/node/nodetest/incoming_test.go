package nodetest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
)

func TestRestartedTargetGetsTheLatestLists(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
		incoming := c.attach("b", node.Request{ID: "vm", TAP: true, Incoming: true})
		c.Host("b").Crash()
		c.update("a", "vm", func(w *node.Workload) { w.AllowTo = mustParse(t, "none") })
		time.Sleep(time.Second)
		c.Host("b").StartGuest(incoming)

		c.join("b")
		time.Sleep(time.Minute)
		require.Equal(t, []string{"b"}, c.hostsOf("vm"))
		arrived, _ := c.nodes["b"].Workload("vm")
		require.Equal(t, "none", arrived.AllowTo.String())
	})
}

// The target of a migration is lost just as the guest starts there, so no other host knows of that move.
func TestForceFencesTheTargetOfAMigration(t *testing.T) {
	for _, tt := range []struct {
		name    string
		lose    func(*cluster)
		restore func(*cluster)
	}{
		{
			name:    "crash",
			lose:    func(c *cluster) { c.Host("b").Crash() },
			restore: func(c *cluster) { c.join("b") },
		},
		{
			name: "partition",
			lose: func(c *cluster) {
				c.Cut("a", "b")
				c.Cut("c", "b")
			},
			restore: func(c *cluster) {
				c.Heal("a", "b")
				c.Heal("c", "b")
			},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				vm := c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true})
				incoming := c.attach("b", node.Request{ID: "vm", TAP: true, Incoming: true})
				tt.lose(c)
				c.Host("b").StartGuest(incoming)
				require.Equal(t, identity(vm), identity(c.attach("c", node.Request{ID: "vm", TAP: true, Force: true})))

				tt.restore(c)
				time.Sleep(2 * time.Minute)
				require.Equal(t, []string{"c"}, c.hostsOf("vm"))
				require.Empty(t, c.Host("b").Interfaces(""))
			})
		})
	}
}

func TestMigrationKeepsTheHealth(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		ready := c.attach("c", node.Request{ID: "ready", Service: "web"})
		c.attach("a", node.Request{ID: "vm", TAP: true, Movable: true, Service: "web", Health: node.Unhealthy})
		virtual := c.Host("c").Resolve(ready, "web")[0]
		incoming := c.attach("b", node.Request{ID: "vm", TAP: true, Incoming: true})
		require.Equal(t, addrsOf(ready), c.Host("c").Services("ready")[virtual])

		c.update("a", "vm", func(w *node.Workload) { w.Health = node.NotReady })
		time.Sleep(time.Second)
		c.Host("b").StartGuest(incoming)
		time.Sleep(time.Second)
		require.Equal(t, []string{"b"}, c.hostsOf("vm"))
		arrived, _ := c.nodes["b"].Workload("vm")
		require.Equal(t, node.NotReady, arrived.Health)
		require.Equal(t, addrsOf(ready), c.Host("c").Services("ready")[virtual])
	})
}
