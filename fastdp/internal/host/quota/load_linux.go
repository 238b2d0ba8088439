package quota

import (
	"math"
	"time"

	"github.com/overweave/overweave/internal/kernel/conntrack"
)

// A load estimates the demand for conntrack entries from the kernel's counters, which cost much less than a
// census. The zero value has seen no sample.
type load struct {
	// rate is the number of new connections per second, averaged over about a second. It includes the refused
	// connections, and omits the connections that have replaced expired entries.
	rate float64
	// refusing is set if the kernel has refused connections since the previous sample. A search for an
	// entry to recycle can fail in any table, so refusals count only if they exceed about 1 % of the
	// recycled entries.
	refusing bool

	sampled time.Time
	entries int
	stats   conntrack.Stats
}

func (l *load) sample(now time.Time, entries int, stats conntrack.Stats) {
	elapsed := now.Sub(l.sampled).Seconds()
	if !l.sampled.IsZero() && elapsed > 0 {
		dropped := int(stats.Dropped - l.stats.Dropped)
		recycled := int(stats.Recycled - l.stats.Recycled)
		added := max(0, entries-l.entries+recycled+dropped)

		weight := 1 - math.Exp(-elapsed)
		l.rate += weight * (float64(added)/elapsed - l.rate)
		l.refusing = dropped > recycled/128
	}

	l.sampled = now
	l.entries = entries
	l.stats = stats
}
