package nodetest_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
)

// returnBesideNewHost switches the cluster off for a weekend. On Monday, the host "d" is installed without
// peers and tried with a container. Then only the host "c" starts, and dials it.
func (c *cluster) returnBesideNewHost() {
	time.Sleep(time.Minute)
	for host, n := range c.nodes {
		require.NoError(c.t, n.Close())
		c.Host(host).Reboot()
	}
	time.Sleep(62 * time.Hour)

	c.joinPeers("d")
	c.attach("d", node.Request{ID: "trial"})
	c.joinPeers("c", "a", "b", "d")
	time.Sleep(time.Minute)
}

func TestGuestsKeepAddressesOverAWeekend(t *testing.T) {
	for name, test := range map[string]struct {
		host  string
		guest node.Request
	}{
		"on the first host":        {"c", node.Request{ID: "vm", TAP: true, Keep: true}},
		"elsewhere with a gateway": {"a", node.Request{ID: "vm", TAP: true, Keep: true, DefaultRoute: true}},
		"elsewhere and movable":    {"a", node.Request{ID: "vm", TAP: true, Movable: true}},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				before := c.attach(test.host, test.guest)
				seeds := c.nodes[test.host].Parts().IPAM.Status().Seeds

				c.returnBesideNewHost()
				require.Equal(t, seeds, c.nodes["d"].Parts().IPAM.Status().Seeds)

				c.join("a")
				c.join("b")
				for i := range 5 {
					job := c.attach("d", node.Request{ID: fmt.Sprint("job", i)})
					require.NotEqual(t, before.Addresses, job.Addresses)
				}

				after := c.attach(test.host, node.Request{ID: "vm", TAP: true, Resume: true})
				require.Equal(t, before.Addresses, after.Addresses)
			})
		})
	}
}

func TestDetachedGuestDoesNotKeepAnAbandonedRing(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("c", node.Request{ID: "vm", TAP: true, Movable: true})
		require.NoError(t, c.nodes["c"].Detach(t.Context(), "vm"))
		seeds := c.nodes["c"].Parts().IPAM.Status().Seeds

		c.returnBesideNewHost()
		require.NotEqual(t, seeds, c.nodes["c"].Parts().IPAM.Status().Seeds)
	})
}
