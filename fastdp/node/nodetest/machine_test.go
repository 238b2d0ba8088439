package nodetest_test

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

func TestMachineInjectsErrorsAndShowsDevices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, time.Millisecond).Host("a")
		kernel, config := host.Machine(), node.Config{Password: "secret"}

		kernel.FailOnce(hostnettest.OpOpen, syscall.EPERM)
		_, err := host.Join(t.Context(), config)
		require.ErrorIs(t, err, syscall.EPERM)

		n, err := host.Join(t.Context(), config)
		require.NoError(t, err)

		kernel.AddNetNS("web")
		kernel.FailOnce(hostnettest.OpAttach, syscall.ENOMEM)
		_, err = n.Attach(t.Context(), node.Request{NetNS: "web"})
		require.ErrorIs(t, err, syscall.ENOMEM)
		require.Empty(t, n.Workloads())
		require.Empty(t, kernel.Routes("web"))

		w, err := n.Attach(t.Context(), node.Request{NetNS: "web"})
		require.NoError(t, err)
		require.Equal(t, w.Addresses, kernel.Devices("web")[0].Addresses)
		require.Contains(t, kernel.Routes("web"), hostnettest.Route{Destination: w.Addresses[0].Masked(), Device: "ethwe"})

		host.Crash()
		_, err = kernel.Listen("", hostnet.DefaultBridge)
		require.NoError(t, err, "the bridge outlives the node")

		host.Reboot()
		require.Len(t, kernel.Devices(""), 1)
	})
}
