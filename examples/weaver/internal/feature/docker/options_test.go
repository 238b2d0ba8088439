package docker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/examples/weaver/internal/driveropt"
)

func TestNetworkOptions(t *testing.T) {
	for _, prefix := range []string{"", t.TempDir()} {
		s := daemontest.NewHost(t).Open(core.Config{DBPrefix: prefix}).Node
		o := loadNetworkOptions(s)
		require.NoError(t, o.SetMulticast("kept", true))
		require.NoError(t, driveropt.Save(o, "removed", driveropt.Options{Multicast: driveropt.MulticastOn}))
		custom := driveropt.Options{Multicast: driveropt.MulticastDefault, Prefix: "eth"}
		require.NoError(t, driveropt.Save(o, "custom", custom))
		require.NoError(t, o.Forget("removed"))
		if prefix != "" {
			o = loadNetworkOptions(s) // the daemon restarts
		}
		require.True(t, o.Multicast("kept"))
		require.False(t, o.Multicast("custom"), "release 0.6 would add the route to each of a container's networks")
		require.Equal(t, custom, driveropt.Load(o, "custom"))
		require.Equal(t, driveropt.MulticastOn, driveropt.Load(o, "kept").Multicast, "as release 0.6 has stored it")
		require.Equal(t, driveropt.Options{Multicast: driveropt.MulticastOff}, driveropt.Load(o, "removed"))
	}
}
