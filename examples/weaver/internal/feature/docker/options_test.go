package docker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
)

func TestNetworkOptions(t *testing.T) {
	for _, prefix := range []string{"", t.TempDir()} {
		s := daemontest.NewHost(t).Open(core.Config{DBPrefix: prefix}).Node
		o := loadNetworkOptions(s)
		require.NoError(t, o.multicast.set("kept", true))
		require.NoError(t, o.Save("removed", driveropt.Options{Multicast: driveropt.MulticastOn}))
		custom := driveropt.Options{Multicast: driveropt.MulticastDefault, Prefix: "eth"}
		require.NoError(t, o.Save("custom", custom))
		require.NoError(t, o.Forget("removed"))
		if prefix != "" {
			o = loadNetworkOptions(s) // the daemon restarts
		}
		require.Equal(t, custom, o.Load("custom"))
		require.Equal(t, driveropt.MulticastOn, o.Load("kept").Multicast, "as release 0.6 has stored it")
		require.Equal(t, driveropt.Options{Multicast: driveropt.MulticastOff}, o.Load("removed"))
	}
}
