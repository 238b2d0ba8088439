package nodetest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/problem"
)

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
