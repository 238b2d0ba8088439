package fleettest

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

const month, week = 30, 7 // days

func TestMain(m *testing.M) {
	debug.SetGCPercent(800) // the heap is small, and collecting it would take a quarter of the time
	m.Run()
}

// A sample is the cost of the past at the end of one day.
type sample struct {
	stored   int // bytes on the fullest disk
	download int // bytes that a new host receives in its first seconds
	job      int // bytes that all hosts receive for one job, from its start to the removal of its network
	tokens   int
}

// measure takes the day's sample.
func (f *fleet) measure() {
	s := sample{tokens: len(f.hosts[0].addrs.Status().Entries)}
	for _, h := range f.hosts {
		s.stored = max(s.stored, h.disk.size())
	}

	before := f.traffic.Load()
	j := f.startJob()
	time.Sleep(2 * time.Second)
	f.endJob(j)
	require.NoError(f.t, f.hosts[0].networks.Remove(f.t.Context(), j.network.ID))
	time.Sleep(6 * time.Second) // the owners report their free addresses
	s.job = int(f.traffic.Load() - before)

	newcomer := f.join()
	time.Sleep(2 * time.Second)
	s.download = int(newcomer.received.Load())
	f.leave(newcomer)
	f.samples = append(f.samples, s)
}

// typical returns the medians of the week that ends with the given day.
func (f *fleet) typical(last int) sample {
	days := f.samples[max(last-week, 0):last]
	median := func(field func(sample) int) int {
		var values []int
		for _, s := range days {
			values = append(values, field(s))
		}
		slices.Sort(values)
		return values[len(values)/2]
	}
	return sample{
		stored:   median(func(s sample) int { return s.stored }),
		download: median(func(s sample) int { return s.download }),
		job:      median(func(s sample) int { return s.job }),
		tokens:   median(func(s sample) int { return s.tokens }),
	}
}

// setting returns the number in an environment variable, or standard if the variable is not set.
func setting(t *testing.T, variable string, standard int) int {
	n, err := strconv.Atoi(cmp.Or(os.Getenv(variable), strconv.Itoa(standard)))
	require.NoError(t, err, variable)
	return n
}

func TestFleet(t *testing.T) {
	days := setting(t, "OVERWEAVE_DAYS", labtest.Size(t, 3, 10))
	for _, p := range []plan{
		{name: "permanent", universe: netip.MustParsePrefix("10.32.0.0/12"), permanent: 3, runners: 2},
		{name: "one-permanent", universe: netip.MustParsePrefix("10.32.0.0/16"), permanent: 1, runners: 3},
		{name: "autoscaling", universe: netip.MustParsePrefix("10.32.0.0/12"), runners: 5},
	} {
		for _, seed := range labtest.Seeds(t, 1, 1) {
			t.Run(fmt.Sprintf("%s/%d", p.name, seed), func(t *testing.T) {
				t.Parallel()
				inFleet(t, p, seed, func(f *fleet) { f.live(days) })
			})
		}
	}
}

// live runs a history, and compares its end with its first month.
func (f *fleet) live(days int) {
	for number := 1; number <= days; number++ {
		f.liveDay(number)
		if number%month == 0 || number == days {
			f.t.Logf("day %d: %+v", number, f.typical(number))
		}
	}
	if days <= month {
		return
	}
	early, late := f.typical(month), f.typical(days)
	assert.LessOrEqual(f.t, late.stored, 2*early.stored, "stored bytes")
	assert.LessOrEqual(f.t, late.download, 2*early.download, "a newcomer's download")
	assert.LessOrEqual(f.t, late.job, 2*early.job, "gossip for one job")
	assert.LessOrEqual(f.t, late.tokens, 2*early.tokens, "tokens")
}
