package device_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestLinksAgreeWithLibrary compares our decoder with the netlink library. The listing needs several responses,
// and the alternative names make one device too long for the usual buffers.
func TestLinksAgreeWithLibrary(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	container, err := host.Container("container")
	require.NoError(t, err)
	require.NoError(t, host.Do(func() error {
		_, err := device.EnsureBridge(device.Bridge{Name: "weave", Owner: "weave"})
		require.NoError(t, err)
		_, err = device.Attach(t.Context(), device.Attachment{Bridge: "weave", NetNS: container.Path(), HostName: device.HostName("1")})
		require.NoError(t, err)
		for _, letter := range "abcdefghijklmnopqrstuvwxyz" {
			require.NoError(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "a" + string(letter)}, PeerName: "b" + string(letter)}))
		}
		long, err := netlink.LinkByName("aa")
		require.NoError(t, err)
		for size := 60; size < 120; size++ {
			require.NoError(t, netlink.LinkAddAltName(long, strings.Repeat("x", size)))
		}
		all, err := netlink.LinkList()
		require.NoError(t, err)
		var want []device.Link
		for _, l := range all {
			want = append(want, device.Describe(l))
		}
		got, err := device.Links()
		require.NoError(t, err)
		require.Equal(t, want, got)
		for _, l := range want {
			byName, err := device.Lookup(l.Name)
			require.NoError(t, err)
			require.Equal(t, l, byName)
			byIndex, err := device.LookupIndex(l.Index)
			require.NoError(t, err)
			require.Equal(t, l, byIndex)
		}
		alternative, err := device.Lookup(strings.Repeat("x", 60))
		require.NoError(t, err)
		require.Equal(t, "aa", alternative.Name)
		for _, name := range []string{"", "missing", strings.Repeat("y", 16), strings.Repeat("y", 500)} {
			_, err = device.Lookup(name)
			require.ErrorIs(t, err, device.ErrNoDevice, name)
		}
		_, err = device.LookupIndex(9999)
		require.ErrorIs(t, err, device.ErrNoDevice)
		return nil
	}))
}
