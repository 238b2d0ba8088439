package failovertest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

const (
	chaosHosts  = 5
	chaosRounds = 4

	// The limits that every round must keep, on the simulated clock.
	bystanderGap  = sendInterval + 750*time.Millisecond // between hosts that no fault touches
	recoveryLimit = 2 * time.Second                     // from the repair until all frames pass again
	settleLimit   = time.Minute                         // from the repair until all paths are direct again
)

// A round is a set of faults that are active together.
type round struct {
	*cluster
	traffic *traffic
	touched map[int]bool
	drops   []func(from, to netip.Addr, size int) bool
	repairs []func()
}

// faults act on host n. Some of them also involve host m.
var faults = []struct {
	name  string
	cause func(r *round, n, m int)
}{
	{"stop", func(r *round, n, _ int) { r.restart(n) }},
	{"power off", func(r *round, n, _ int) {
		r.cut(func(a, b int) bool { return a == n || b == n })
		r.restart(n)
	}},
	{"isolate", func(r *round, n, _ int) { r.cut(involves(n)) }},
	{"split", func(r *round, n, m int) {
		r.touched[m] = true
		r.cut(func(a, b int) bool { return (a == n || a == m) != (b == n || b == m) })
	}},
	{"one way", func(r *round, n, m int) {
		r.touched[m] = true
		r.cut(func(from, to int) bool { return from == n && to == m })
	}},
	{"no UDP", func(r *round, n, _ int) { r.dropAt(n, func(int) bool { return true }) }},
	{"no TCP", func(r *round, n, m int) {
		r.touched[m] = true
		r.cutTCP(n, m)
	}},
	{"loss", func(r *round, n, _ int) { r.dropAt(n, func(int) bool { return r.rand.Float64() < 0.3 }) }},
	{"small MTU", func(r *round, n, _ int) { r.dropAt(n, func(size int) bool { return size > 1300 }) }},
	{"first uplink lost", func(r *round, n, _ int) {
		r.drops = append(r.drops, func(from, to netip.Addr, _ int) bool { return from == uplink(0, n) || to == uplink(0, n) })
		for other := range r.hosts {
			r.cutTCP(n, other)
		}
	}},
}

// cut drops the datagrams for which f returns true, and stalls the connections between those hosts.
func (r *round) cut(f func(from, to int) bool) {
	r.drops = append(r.drops, func(from, to netip.Addr, _ int) bool { return f(hostOf(from), hostOf(to)) })
	for a := range r.hosts {
		for b := range r.hosts {
			if f(a, b) {
				r.cutTCP(a, b)
			}
		}
	}
}

func (r *round) cutTCP(a, b int) {
	r.tcp.Cut(uplink(0, a), uplink(0, b))
	r.repairs = slices.Insert(r.repairs, 0, func() { r.tcp.Heal(uplink(0, a), uplink(0, b)) })
}

// dropAt drops the datagrams to and from host n for whose size f returns true.
func (r *round) dropAt(n int, f func(size int) bool) {
	r.drops = append(r.drops, func(from, to netip.Addr, size int) bool { return involves(n)(hostOf(from), hostOf(to)) && f(size) })
}

// restart stops a host, and starts it again at the repair.
func (r *round) restart(n int) {
	r.hosts[n].stop()
	r.repairs = append(r.repairs, func() {
		r.start(n, chaosHosts, false)
		for other := 1; other < n; other++ {
			require.NoError(r.t, r.hosts[n].router.Connect(false, uplink(0, other).String()))
		}
		r.traffic.attach(r.cluster, n)
	})
}

// TestChaos causes up to three random faults at a time, repairs them, and checks what must hold during
// and after each round. OVERWEAVE_SEEDS sets the number of clusters. A seed repeats the faults, but not
// the order in which goroutines run.
func TestChaos(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 1, 3) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c, traffic, random := newCluster(t, chaosHosts, false), newTraffic(), rand.New(rand.NewPCG(seed, 0))
				for n := range c.hosts {
					traffic.attach(c, n)
				}
				time.Sleep(3 * time.Second)
				for range chaosRounds {
					(&round{cluster: c, traffic: traffic, touched: map[int]bool{}}).play(random)
				}
			})
		})
	}
}

func (r *round) play(random *rand.Rand) {
	var names []string
	order, victims, began := random.Perm(len(faults)), random.Perm(chaosHosts), time.Now()
	r.traffic.reset()
	for i := range 1 + random.IntN(3) {
		f, n, m := faults[order[i]], 1+victims[i], 1+(victims[i]+1+random.IntN(chaosHosts-1))%chaosHosts
		r.touched[n] = true
		f.cause(r, n, m)
		drops := r.drops
		r.change(func() {
			r.drop = func(from, to netip.Addr, size int) bool {
				return slices.ContainsFunc(drops, func(f func(_, _ netip.Addr, _ int) bool) bool { return f(from, to, size) })
			}
		})
		names = append(names, fmt.Sprintf("%s at %d (%d)", f.name, n, m))
	}
	durations := []time.Duration{300, 1000, 1000, 3000, 3000, 6000, 6000, 12_000, 12_000, 70_000}
	duration := durations[random.IntN(len(durations))] * time.Millisecond
	r.t.Logf("%s: %s for %v", began.Format(time.TimeOnly), strings.Join(names, ", "), duration)
	time.Sleep(duration)
	require.Empty(r.t, r.traffic.where(func(f flow, s flowState) bool {
		return !r.touched[f.from] && !r.touched[f.to] && max(s.gap, time.Since(s.sent)) > bystanderGap
	}), "flows between hosts that no fault has touched")

	r.change(func() { r.drop = nil })
	for _, repair := range r.repairs {
		repair()
	}
	repaired := time.Now()
	r.await(repaired, recoveryLimit, "flows that have not recovered", func() []string {
		return r.traffic.where(func(_ flow, s flowState) bool { return s.sent.Before(repaired) })
	})
	r.await(repaired, settleLimit, "paths that are worse than before", r.degraded)

	time.Sleep(time.Second)
	r.traffic.reset()
	time.Sleep(2 * time.Second)
	require.Empty(r.t, r.traffic.where(func(_ flow, s flowState) bool {
		return s.duplicates > 0 || max(s.gap, time.Since(s.sent)) > sendInterval*3/2
	}), "flows that lose or duplicate frames after the paths have settled")
}

// await waits until there are no problems, and fails the test if that takes longer than limit.
func (r *round) await(since time.Time, limit time.Duration, what string, problems func() []string) {
	r.t.Helper()
	for len(problems()) > 0 && time.Since(since) < limit {
		time.Sleep(sendInterval)
	}
	require.Empty(r.t, problems(), "%s after %v", what, limit)
	r.t.Logf("no %s after %v", what, time.Since(since))
}

// degraded lists the paths that are not direct, or do not use the best overlay.
func (r *round) degraded() (list []string) {
	for n, h := range r.hosts {
		good := 0
		for _, c := range h.router.Status().Connections {
			if c.State == "established" && c.Link.Overlay == "sleeve2" {
				good++
			} else {
				list = append(list, fmt.Sprintf("%d to %s: %s over %q: %s", n, c.Name, c.State, c.Link.Overlay, c.Reason))
			}
		}
		if good < chaosHosts-1 {
			list = append(list, fmt.Sprintf("host %d has %d good connections", n, good))
		}
	}
	return list
}
