package device_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestHiddenContainers compares the view from the host's end with the view from inside the namespace.
func TestHiddenContainers(t *testing.T) {
	h, containers := newHost(t, labtest.New(t), "a", 1)
	a := attachment(containers[0], 1)
	a.Addresses = append(a.Addresses, prefix(2), netip.MustParsePrefix("fd00::1/64"), netip.MustParsePrefix("fd00::2/64"))
	attach(t, h, a)

	// Only a process or a name makes a namespace visible.
	process := containers[0].Command(t.Context(), "sleep", "600")
	require.NoError(t, process.Start())
	t.Cleanup(func() { _ = process.Wait() }) // the context has killed it

	within(t, h, func() {
		links, err := device.Links()
		require.NoError(t, err)
		ports := slices.DeleteFunc(links, func(l device.Link) bool { return l.Name != a.HostName })

		visible := device.ContainersBehind(ports)
		require.Len(t, visible, 1)
		require.Empty(t, device.HiddenContainers(ports, visible))

		visible[0].NetNS = ""
		visible[0].PID = 0
		require.Equal(t, visible, device.HiddenContainers(ports, nil))
	})
}
