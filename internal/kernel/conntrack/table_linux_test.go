package conntrack_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

// fill returns a host with n entries, whose clients are 10.0.0.0 and the following addresses.
func fill(t testing.TB, n int) *lab.Namespace {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	require.NoError(t, host.Do(func() error {
		handle, err := netlink.NewHandle()
		require.NoError(t, err)
		defer handle.Close()
		for i := 0; i < n && err == nil; i++ {
			client, server := []byte{10, byte(i >> 16), byte(i >> 8), byte(i)}, []byte{192, 0, 2, 1}
			err = handle.ConntrackCreate(netlink.ConntrackTable, netlink.FAMILY_V4, &netlink.ConntrackFlow{
				FamilyType: netlink.FAMILY_V4, TimeOut: 600,
				Forward: netlink.IPTuple{Protocol: 17, SrcIP: client, DstIP: server, SrcPort: 1, DstPort: 53},
				Reverse: netlink.IPTuple{Protocol: 17, SrcIP: server, DstIP: client, SrcPort: 53, DstPort: 1},
			})
		}
		return err
	}))
	return host.Namespace
}

func TestGaugeFollowsTheTable(t *testing.T) {
	var gauge conntrack.Gauge
	defer gauge.Close()

	require.NoError(t, fill(t, 3).Do(func() error {
		_, wantLimit := conntrack.Usage()
		entries, limit := gauge.Usage()
		require.Equal(t, 3, entries)
		require.Equal(t, wantLimit, limit)

		err := conntrack.Forget([]netip.Addr{netip.MustParseAddr("10.0.0.1")}, false)
		entries, _ = gauge.Usage()
		require.Equal(t, 2, entries)
		return err
	}))
}

func TestReviewSpansPages(t *testing.T) {
	require.NoError(t, fill(t, 1024).Do(func() error {
		changes, err := conntrack.Review(0, conntrack.Request{Judge: func(e *conntrack.Entry) conntrack.Action {
			if e.Original.Source.Addr().As4()[3]%4 == 0 {
				return conntrack.Delete
			}
			return conntrack.Keep
		}})
		require.NoError(t, err)
		require.Equal(t, 256, changes.Total)
		pages, left := 0, 0
		err = conntrack.Dump(0, func(page []conntrack.Entry) { pages, left = pages+1, left+len(page) })
		require.Equal(t, 768, left)
		require.Greater(t, pages, 2)
		return err
	}))
}

func TestForgetDeletesOnlyTheAddress(t *testing.T) {
	for family, format := range map[uint8]string{netlink.FAMILY_V4: "10.0.0.%d", netlink.FAMILY_V6: "fd00::%d"} {
		addr := func(n int) netip.Addr { return netip.MustParseAddr(fmt.Sprintf(format, n)) }
		require.NoError(t, fill(t, 0).Do(func() error {
			handle, err := netlink.NewHandle()
			require.NoError(t, err)
			defer handle.Close()
			for place := range 6 { // the address is in each of the four fields of an entry, then in no field
				ends := []int{2, 3, 4, 5, 0, 0}
				ends[place] = 1
				require.NoError(t, handle.ConntrackCreate(netlink.ConntrackTable, netlink.InetFamily(family), &netlink.ConntrackFlow{
					FamilyType: family, TimeOut: 600, Zone: uint16(place % 2),
					Forward: netlink.IPTuple{Protocol: 17, SrcIP: addr(ends[0]).AsSlice(), DstIP: addr(ends[1]).AsSlice(), SrcPort: uint16(place), DstPort: 53},
					Reverse: netlink.IPTuple{Protocol: 17, SrcIP: addr(ends[2]).AsSlice(), DstIP: addr(ends[3]).AsSlice(), SrcPort: 53, DstPort: uint16(place)},
				}))
			}
			require.NoError(t, conntrack.Forget([]netip.Addr{addr(1)}, false))
			var left []uint16
			err = conntrack.Dump(0, func(page []conntrack.Entry) {
				for _, e := range page {
					left = append(left, e.Original.Source.Port())
				}
			})
			require.ElementsMatch(t, []uint16{4, 5}, left, format)
			return err
		}))
	}
}

// BenchmarkForget measures what a table with 100,000 entries adds to the start of a container.
func BenchmarkForget(b *testing.B) {
	b.ReportAllocs()
	require.NoError(b, fill(b, 100_000).Do(func() (err error) {
		for err == nil && b.Loop() {
			err = conntrack.Forget([]netip.Addr{netip.MustParseAddr("10.32.0.1")}, false)
		}
		return err
	}))
}
