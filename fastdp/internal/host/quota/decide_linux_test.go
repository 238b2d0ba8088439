package quota

import (
	"log/slog"
	"maps"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

func newIdleTable() *connectionTable {
	return newConnectionTable(NewKeeper(Config{Log: slog.New(slog.DiscardHandler)}))
}

func TestDecide(t *testing.T) {
	const size = 6400 // so that a mark is a hundred times its value
	type counts = map[holding]int
	var host Workload

	for name, c := range map[string]struct {
		held    counts
		buckets int // 0 means size
		rate    float64

		victims            counts
		limited, throttled []Workload // throttled omits the limited workloads
	}{
		"a busy UDP server is left to the kernel": {
			held: counts{{noisy, stale}: 5400, {noisy, answered}: 1000},
			rate: 5000,
		},
		"unless the kernel would search too many empty buckets": {
			held:    counts{{noisy, stale}: 5400, {noisy, answered}: 1000},
			buckets: 16 * size,
			victims: counts{{noisy, stale}: 1600},
		},
		"open connections may fill 95 % of the table, however fast": {
			held: counts{{noisy, open}: 6080, {host, open}: 20},
			rate: 100_000,
		},
		"short HTTP requests lose only their closed connections": {
			held:    counts{{noisy, open}: 100, {noisy, closed}: 5900},
			rate:    1000,
			victims: counts{{noisy, closed}: 1200},
		},
		"queries beside many open connections lose only finished queries": {
			held:    counts{{noisy, open}: 5900, {noisy, answered}: 450, {noisy, unanswered}: 50},
			rate:    250,
			victims: counts{{noisy, answered}: 450},
		},
		"what others no longer need goes before open connections": {
			held:    counts{{noisy, open}: 5800, {host, stale}: 100, {shop, closed}: 480, {shop, unanswered}: 20},
			victims: counts{{shop, closed}: 480},
		},
		"so do their idle entries, if that avoids a limit": {
			held:    counts{{noisy, open}: 5900, {host, stale}: 400},
			victims: counts{{host, stale}: 400},
		},
		"but a few slow queries are not sacrificed in vain": {
			held:    counts{{noisy, open}: 6220, {shop, stale}: 10},
			limited: []Workload{noisy},
		},
		"or while the table has room": {
			held: counts{{noisy, open}: 6090, {shop, stale}: 100},
		},
		"half-closed connections go before a limit begins": {
			held:    counts{{noisy, open}: 1000, {noisy, halfClosed}: 5300},
			victims: counts{{noisy, halfClosed}: 1500},
		},
		"a host that fills the table by itself is left alone": {
			held: counts{{host, closed}: 5400, {noisy, open}: 1000},
		},
		"a leak is stopped before it loses connections": {
			held:    counts{{noisy, open}: 6200, {shop, unanswered}: 50},
			limited: []Workload{noisy},
		},
		"a full table costs the largest workload open connections": {
			held:    counts{{noisy, open}: 6300, {shop, open}: 100},
			victims: counts{{noisy, open}: 200},
			limited: []Workload{noisy},
		},
		"a flood that would evict young entries is throttled": {
			held:      counts{{noisy, unanswered}: 6000, {shop, answered}: 400},
			rate:      20_000,
			throttled: []Workload{noisy},
		},
		"so is a flood beside open connections, which are kept": {
			held:      counts{{noisy, open}: 6000, {noisy, unanswered}: 400},
			rate:      5000,
			victims:   counts{{noisy, unanswered}: 400},
			throttled: []Workload{noisy},
		},
		"the host's flood throttles no idle workload": {
			held: counts{{host, unanswered}: 3400, {noisy, open}: 3000},
			rate: 20_000,
		},
		"a neighbour that needs more room than sweeps make gets it": {
			held:    counts{{noisy, open}: 6100, {shop, closed}: 300},
			rate:    5000,
			victims: counts{{noisy, open}: 200},
			limited: []Workload{noisy},
		},
	} {
		t.Run(name, func(t *testing.T) {
			table := newIdleTable()
			table.load.rate = c.rate
			victims := table.decide(holdings{capacity: size, buckets: max(c.buckets, size), held: c.held})

			want := counts{}
			maps.Copy(want, c.victims)
			require.Equal(t, want, victims)
			require.ElementsMatch(t, c.limited, slices.Collect(maps.Keys(table.limited)))

			restricted := slices.Concat(c.limited, c.throttled)
			require.ElementsMatch(t, restricted, slices.Collect(maps.Keys(table.throttled)))
			require.ElementsMatch(t, restricted, table.overloads())
		})
	}
}

// TestCensusOfRecyclingTable checks that a table that stays full of recyclable entries costs few censuses, but
// that refusals and floods are noticed.
func TestCensusOfRecyclingTable(t *testing.T) {
	const size = 65536
	synctest.Test(t, func(t *testing.T) {
		table := newIdleTable()
		var stats conntrack.Stats
		censuses := func(d time.Duration, recycledPerPoll, droppedPerPoll uint32) (n int) {
			for range d / busyPoll {
				time.Sleep(busyPoll)
				stats.Recycled += recycledPerPoll
				stats.Dropped += droppedPerPoll
				table.load.sample(time.Now(), size, stats)
				if table.isCensusDue(size, size) {
					table.decide(holdings{capacity: size, buckets: size, held: map[holding]int{{noisy, stale}: size}})
					table.counted = time.Now()
					n++
				}
			}
			return n
		}

		require.Equal(t, 10, censuses(10*time.Minute-10*time.Second, 2000, 1))
		require.Empty(t, table.throttled)
		require.Equal(t, 1, censuses(busyPoll, 1800, 200))
		require.Equal(t, 1, censuses(2*time.Second, 20_000, 0))
		require.Contains(t, table.throttled, noisy)

		censuses(2*recyclingRecount, 2000, 0)
		require.Empty(t, table.throttled)
	})
}

func TestStateOf(t *testing.T) {
	r := newConnectionRig(t, addresses(1)[0])
	var timeouts conntrack.Timeouts
	r.do(func() error { timeouts = conntrack.ReadTimeouts(); return nil })

	server, err := r.ListenPacket("udp", "10.9.0.1:53")
	require.NoError(t, err)
	defer server.Close()
	client, err := r.containers[noisy].DialContext(t.Context(), "udp", "10.9.0.1:53")
	require.NoError(t, err)
	defer client.Close()

	// stateAfter returns the state that the query's entry will have after some seconds without a packet.
	stateAfter := func(seconds uint32) state {
		found := open
		r.do(func() error {
			return conntrack.Dump(0, func(page []conntrack.Entry) {
				for _, e := range page {
					if e.Original.Protocol == syscall.IPPROTO_UDP {
						e.Timeout -= min(seconds, e.Timeout)
						found = stateOf(&e, timeouts)
					}
				}
			})
		})
		return found
	}

	r.await(func() bool {
		_, err := client.Write([]byte("query"))
		return err == nil && stateAfter(0) == unanswered
	})
	require.Equal(t, stale, stateAfter(3))

	_, err = server.WriteTo([]byte("response"), client.LocalAddr())
	require.NoError(t, err)
	require.Contains(t, []state{answered, stale}, stateAfter(0), "stale only on a very busy machine")
}
