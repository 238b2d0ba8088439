package cli

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/ordinary"
)

// The first line of "weaver status" can alarm an operator although the node lists no problem.
func TestOrdinaryDayLaptopIsOff(t *testing.T) {
	labtest.Heavy(t)
	day := ordinary.Begin(t, ordinary.Laptops, "one is off, in weaver status")

	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		launch := func(name string, c core.Config) *core.Services {
			c.Range = daemontest.Range
			c.DBPrefix = t.TempDir() + "/"
			c.Expose = true
			c.Nickname = name
			c, err := c.WithDefaults()
			require.NoError(t, err)

			daemon, err := core.Open(t.Context(), c, hosts.Host(name).Join)
			require.NoError(t, err)
			time.Sleep(time.Minute)
			return daemon
		}

		server := launch("server", core.Config{})
		laptop := launch("laptop", core.Config{Peers: []string{"server"}, Leaf: true})
		require.Empty(t, alarms(server))

		require.NoError(t, laptop.Close())
		hosts.Cut("server", "laptop")
		for range 15 {
			time.Sleep(time.Minute)
			day.Problems("the server", alarms(server))
		}
		require.Regexp(t, `^Healthy: server, 1 peer away, (?s:.*)\nlaptop \(leaf\) .* away for 1[45] min\n`, overview(server.Report(), false))
	})
}

// alarms returns the first line of a daemon's status, unless that line says "Healthy".
func alarms(daemon *core.Services) []string {
	headline, _, _ := strings.Cut(overview(daemon.Report(), false), "\n")
	if strings.HasPrefix(headline, "Healthy") {
		return nil
	}
	return []string{headline}
}
