package device_test

import (
	"runtime"
	"slices"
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

// allocated returns the average number of bytes that a call of f allocates.
func allocated(f func()) int {
	const runs = 20

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range runs {
		f()
	}
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc-before.TotalAlloc) / runs
}

// TestPeriodicReadsStayCheap covers the reads that a node repeats for each container or network. The
// netlink library would allocate 64 KiB for each of their responses.
func TestPeriodicReadsStayCheap(t *testing.T) {
	const limit = 16 << 10

	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	container, err := host.Container("container")
	require.NoError(t, err)

	require.NoError(t, host.Do(func() error {
		port := device.HostName("1")
		_, err := device.EnsureBridge(device.Bridge{Name: "weave", Owner: "weave"})
		require.NoError(t, err)
		_, err = device.Attach(t.Context(), device.Attachment{Bridge: "weave", NetNS: container.Path(), HostName: port})
		require.NoError(t, err)

		routing := func(excepted int) int {
			return allocated(func() {
				_, err := device.ReadHostRouting(slices.Repeat([]string{port}, excepted)...)
				require.NoError(t, err)
			})
		}
		require.Less(t, (routing(20)-routing(0))/20, limit, "for each excepted device")

		require.Less(t, allocated(func() {
			mac, err := device.PeerMAC(port)
			require.NoError(t, err)
			require.Len(t, mac, 6)
		}), limit)
		require.False(t, device.PeerIsBridged(port))

		exits, err := device.Exits(container.Path(), []string{port})
		require.NoError(t, err)
		require.Empty(t, exits)
		exits, err = device.Exits(container.Path(), nil)
		require.NoError(t, err)
		require.Len(t, exits, 1)
		return nil
	}))
}
