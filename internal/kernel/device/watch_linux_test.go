package device_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestSubnetEvents checks which changes WatchSubnets reports. Each report costs a list of all devices.
func TestSubnetEvents(t *testing.T) {
	h, c := newHost(t, labtest.New(t), "a", 1)
	var w *nlwatch.Watcher
	within(t, h, func() { w = must(nlwatch.Open(device.SubnetEvents())) })
	defer w.Close()
	reported := func() bool {
		batch := w.Drain()
		require.NotEmpty(t, batch.Messages)
		return slices.ContainsFunc(batch.Messages, device.AffectsSubnets)
	}
	a := attachment(c[0], 1)
	attach(t, h, a)
	require.False(t, reported(), "a workload's port")
	within(t, h, func() { require.NoError(t, device.RemovePair(a.HostName)) })
	require.False(t, reported(), "the removal of a workload's port")
	within(t, h, func() {
		bridge := must(netlink.LinkByName(a.Bridge))
		require.NoError(t, netlink.AddrAdd(bridge, must(netlink.ParseAddr("198.51.100.1/24"))))
		require.True(t, reported(), "an address")
		require.NoError(t, netlink.RouteAdd(&netlink.Route{Gw: []byte{198, 51, 100, 254}}))
		require.True(t, reported(), "a default route")
		require.NoError(t, netlink.LinkSetMTU(must(netlink.LinkByName("lo")), 9000))
		require.True(t, reported(), "a device without a kind, like a network card")

		ranges := []netip.Prefix{netip.MustParsePrefix("203.0.113.0/24"), netip.MustParsePrefix("2001:db8:7::/48")}
		for _, r := range ranges {
			require.NoError(t, netlink.RouteAdd(&netlink.Route{
				Dst: must(netlink.ParseIPNet(r.String())), LinkIndex: 1, Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
			}))
			require.True(t, reported(), "a local range")
		}
		require.Equal(t, ranges, must(device.LocalRanges()))
	})
}
