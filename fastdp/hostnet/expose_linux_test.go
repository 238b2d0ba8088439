package hostnet_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
)

func TestExposeReplacesOnlyItsOwnAddressesAfterRestart(t *testing.T) {
	const bridge = "ow-restart"
	onBridge := func() []netip.Prefix {
		v4, err := device.Addresses(bridge)
		require.NoError(t, err)
		v6, err := device.Addresses6(bridge)
		require.NoError(t, err)
		return append(v4, v6...)
	}

	h, stop := start(t, hostnet.Config{Bridge: bridge, IPv6: true})
	old := prefixes("10.32.0.1/12", "fd00::1/64")
	require.NoError(t, h.Expose(hostnet.Exposure{Addresses: old}))
	if marked, _ := device.MarkedAddresses(bridge); len(marked) == 0 {
		t.Skip("the kernel is older than 5.18")
	}

	link, err := netlink.LinkByName(bridge)
	require.NoError(t, err)
	floating, err := netlink.ParseAddr("10.32.0.99/12")
	require.NoError(t, err)
	require.NoError(t, netlink.AddrAdd(link, floating))
	stop()

	h, _ = start(t, hostnet.Config{Bridge: bridge, IPv6: true})
	eventually(t, "the firewall has the subnets of the previous run", func() bool { return len(h.Status().Firewall.Exposed) > 0 })
	require.Subset(t, onBridge(), old)

	require.NoError(t, h.Expose(hostnet.Exposure{Addresses: prefixes("10.32.0.2/12", "fd00::2/64")}))
	require.ElementsMatch(t, prefixes("10.32.0.99/12", "10.32.0.2/12", "fd00::2/64"), onBridge())
	require.NoError(t, h.Expose(hostnet.Exposure{}))
}
