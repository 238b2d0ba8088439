package nodetest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
)

func TestPlaceholderIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, time.Millisecond).Host("a")
		config := node.Config{Password: "${PASSWORD}"}
		_, err := host.Join(t.Context(), config)
		require.ErrorContains(t, err, "AllowWeakPassword")

		config.Tune = func(s *node.Settings) { s.Mesh.AllowWeakPassword = true }
		_, err = host.Join(t.Context(), config)
		require.NoError(t, err)
	})
}

// A refused address has one problem, whose remedy names the setting.
func TestWeaveNetAsTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		c.startWeaveNet("weave")
		addrs, err := c.Host("a").TCP().Resolve(t.Context(), "weave")
		require.NoError(t, err)

		a := c.start("a", node.Config{Peers: []string{addrs[0].String()}})
		time.Sleep(time.Minute)

		remedies := map[problem.Code]string{}
		for _, p := range a.Status().ProblemDetails {
			remedies[p.Code] = p.Remedy
		}
		require.Contains(t, remedies[problem.PeerUnreachable], "set Settings.Mesh.MinSecurity to legacy")
		require.NotContains(t, remedies, problem.PeerLacksPAKE)
	})
}
