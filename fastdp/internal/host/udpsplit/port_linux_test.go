package udpsplit

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// TestWatchSeesMove moves an address between two ports that stay as they are, as VRRP does.
func TestWatchSeesMove(t *testing.T) {
	ip := labtest.RequireTool(t, "ip", "iproute2")
	bridge := labtest.RequireTool(t, "bridge", "iproute2")
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)

	run := func(program, args string) {
		out, err := exec.Command(program, strings.Fields(args)...).CombinedOutput()
		require.NoError(t, err, "%s: %s", args, out)
	}
	portName := func() string {
		port, err := portOf("br", MAC{2, 0, 0, 0, 0, 1})
		require.NoError(t, err)
		return port.Name
	}

	require.NoError(t, host.Do(func() error {
		// The devices stay down, so that the move is the only change.
		run(ip, "link add name br type bridge")
		run(ip, "link add name a master br type veth")
		run(ip, "link add name b master br type veth")
		run(bridge, "fdb add 02:00:00:00:00:01 dev a master static")
		require.Equal(t, "a", portName())

		wait, err := linuxBridge("br").watch()
		require.NoError(t, err)
		run(bridge, "fdb replace 02:00:00:00:00:01 dev b master static")

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		wait(ctx)
		require.Equal(t, "b", portName())
		return ctx.Err()
	}))
}
