package device_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestIPv6IsReadyWithOneTable moves a container's local routes to the main table, where a kernel without policy
// routing keeps them. If Attach overlooked them there, it would always wait until its timeout.
func TestIPv6IsReadyWithOneTable(t *testing.T) {
	h, c := newHost(t, labtest.New(t), "a", 1)
	a := attachment(c[0], 1)
	a.Addresses = append(a.Addresses, netip.MustParsePrefix("fd07::1/64"))
	attach(t, h, a)
	within(t, c[0], func() {
		link := must(netlink.LinkByName(device.DefaultInterface))
		filter := &netlink.Route{Table: unix.RT_TABLE_LOCAL, LinkIndex: link.Attrs().Index}
		for _, r := range must(netlink.RouteListFiltered(netlink.FAMILY_V6, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_OIF)) {
			require.NoError(t, netlink.RouteDel(&r))
			r.Table = unix.RT_TABLE_MAIN
			require.NoError(t, netlink.RouteAdd(&r))
		}
		require.True(t, device.ReadyIPv6(link, a.Addresses))
		require.False(t, device.ReadyIPv6(link, []netip.Prefix{netip.MustParsePrefix("fd07::2/64")}))
	})
}
