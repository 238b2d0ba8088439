package conntrack_test

import (
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

// TestRequestsShareADump lets three requests arrive together. The first judge blocks until the other requests have
// returned, as it would if their callers held a lock that it needs.
func TestRequestsShareADump(t *testing.T) {
	client, server := netip.MustParseAddr("10.0.1.7"), netip.MustParseAddr("192.0.2.1")
	for name, size := range map[string]int{"plain dump": 0, "kernel filters": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			host := fill(t, 600)
			var joined func() int
			var release func(int)
			require.NoError(t, host.Do(func() error {
				joined, release = conntrack.HoldDumps()
				return nil
			}))
			var slow, fast sync.WaitGroup
			review := func(addr netip.Addr, want int, wait func()) {
				asked := 0
				assert.NoError(t, host.Do(func() error {
					_, err := conntrack.Review(0, conntrack.Request{Addrs: []netip.Addr{addr}, Judge: func(*conntrack.Entry) conntrack.Action {
						wait()
						asked++
						return conntrack.Keep
					}})
					return err
				}))
				assert.Equal(t, want, asked, addr)
			}
			fast.Go(func() { review(client, 1, func() {}) })
			fast.Go(func() { review(server, 600, func() {}) })
			slow.Go(func() { review(server, 600, fast.Wait) })
			require.Eventually(t, func() bool { return joined() == 3 }, time.Minute, time.Millisecond)
			release(size)
			slow.Wait()
			fast.Wait()
		})
	}
}

func TestKernelFiltersTheDump(t *testing.T) {
	client4, client6 := netip.MustParseAddr("10.0.0.7"), netip.MustParseAddr("fd00::7")
	require.NoError(t, fill(t, 100).Do(func() error {
		for _, c := range []struct {
			addrs         []netip.Addr
			entries, want int
		}{
			{[]netip.Addr{client4}, 100, 100}, // one walk of a small table is cheaper than four
			{[]netip.Addr{client6}, 100, 0},
			{[]netip.Addr{client4, client6}, 100_000, 2}, // as the source, and as the destination of replies
		} {
			n, err := conntrack.Transferred(c.addrs, c.entries)
			assert.NoError(t, err)
			assert.Equal(t, c.want, n, "%+v", c)
		}
		return nil
	}))
}
