package e2e

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestUplinkRateAddedAndRemoved uses the kernel's default mode.
func TestUplinkRateAddedAndRemoved(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	testUplinkRateAddedAndRemoved(t)
}

func TestKernelUplinkRateAddedAndRemoved(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	testUplinkRateAddedAndRemoved(t)
}

// testUplinkRateAddedAndRemoved restarts a host that has a container and a kernel tunnel. With the rate,
// its kernel must stop using the tunnel at once, although the other kernel would still accept the frames.
func testUplinkRateAddedAndRemoved(t *testing.T) {
	m := tunnelHosts(t, "10.99.0.%d", "", "")
	a, b := m[0], m[1]
	awaitOverlay(t, "fastdp2", a, b)
	mode := a.report().Bridge.Mode

	in, out := openRaw(t, b.container), openRaw(t, a.container)
	frame := func(text string) []byte {
		return rawFrame(overlay.MAC(containerMAC(t, b.container)), overlay.MAC(containerMAC(t, a.container)), text)
	}
	requirePasses := func(text string) {
		requireReach(t, a.container, b.container, b.addr.Addr())
		waitFor(t, func() bool {
			out.send(frame(text))
			return in.received(frame(text))
		})
	}
	requirePasses("before")

	for _, m := range m {
		end(t, m.daemon, syscall.SIGKILL)
		m.daemon = nil
	}
	a.peers = []string{"--uplink-rate=9.5 Mbit/s"}
	a.run(a.program)
	require.Contains(t, a.report().Bridge.PortNote, "--uplink-rate paces traffic at 9.5 Mbit/s")
	for range 50 {
		out.send(frame("unpaced"))
		require.False(t, in.received(frame("unpaced")))
	}

	b.run(b.program)
	awaitOverlay(t, "sleeve2", a, b)
	requirePasses("paced")

	a.peers = nil
	a.run(a.program)
	awaitOverlay(t, "fastdp2", a, b)
	require.Equal(t, mode, a.report().Bridge.Mode)
	requirePasses("after")
}
