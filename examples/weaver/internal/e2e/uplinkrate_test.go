package e2e

import (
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

// testUplinkRateAddedAndRemoved restarts a host that has a container and a kernel tunnel. With the rate, it
// must stop sending through the tunnel that it has adopted, while the other host goes on using that tunnel.
func testUplinkRateAddedAndRemoved(t *testing.T) {
	m := tunnelHosts(t, "10.99.0.%d", "", "")
	a, b := m[0], m[1]
	awaitOverlay(t, "fastdp2", a, b)
	mode := a.report().Bridge.Mode

	in, out := openRaw(t, b.container), openRaw(t, a.container)
	passes := func(text string) bool {
		frame := rawFrame(overlay.MAC(containerMAC(t, b.container)), overlay.MAC(containerMAC(t, a.container)), text)
		out.send(frame)
		return in.received(frame)
	}
	requirePasses := func(text string) {
		requireReach(t, a.container, b.container, b.addr.Addr())
		waitFor(t, func() bool { return passes(text) })
	}
	requirePasses("before")

	a.peers = []string{"--uplink-rate=9.5 Mbit/s"}
	a.run(a.program)
	require.Contains(t, a.report().Bridge.PortNote, "--uplink-rate paces traffic at 9.5 Mbit/s")
	require.Equal(t, mode, a.report().Bridge.Mode)
	waitFor(t, func() bool { return a.linkTo(b).Overlay == "sleeve2" && b.linkTo(a).Overlay == "fastdp2" })
	requirePasses("paced")

	// The link in user space would not count frames that the kernel still tunnels.
	waitFor(t, func() bool {
		const frames = 20
		before := a.linkTo(b).Sent.Frames
		for range frames {
			passes("counted")
		}
		return a.linkTo(b).Sent.Frames >= before+frames
	})

	a.peers = nil
	a.run(a.program)
	awaitOverlay(t, "fastdp2", a, b)
	requirePasses("after")
}
