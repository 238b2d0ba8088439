package nodetest_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
)

func TestNameOutsideDomain(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		ignored := func() (subjects []string) {
			for _, p := range c.nodes["a"].Status().ProblemDetails {
				if p.Code == problem.NameIgnored {
					require.Contains(t, p.Text, "api.v2")
					subjects = append(subjects, p.Subject)
				}
			}
			return subjects
		}
		w := c.attach("a", node.Request{ID: "api", Names: []string{"api", "api.v2", "API.v1.Weave.Local."}})
		require.ElementsMatch(t, []string{"api", "API.v1.Weave.Local."}, w.Names)
		require.Equal(t, []string{"api"}, ignored())

		require.NoError(t, c.nodes["a"].Update(t.Context(), "api", func(w *node.Workload) error {
			w.Health = node.NotReady
			return nil
		}))
		require.NoError(t, c.nodes["a"].Close())
		c.join("a")
		require.Equal(t, []string{"api"}, ignored(), "the warning survives an unrelated update and a restart")

		w, err := c.nodes["a"].Attach(t.Context(), node.Request{NetNS: "api", Names: []string{"api.v2.weave.local"}})
		require.NoError(t, err)
		require.NotEmpty(t, c.Host("a").Resolve(w, "api.v2"))
		require.Empty(t, ignored())
	})
}
