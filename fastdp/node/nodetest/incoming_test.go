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
