package wantest

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// steadyTime is the shortest time between two changes of a path while the conditions stay the same.
const steadyTime = 10 * time.Minute

// randomLayout returns up to seven hosts at random distances. Some paths are long, lossy or blocked, and the
// branch has a slow uplink. Hosts 2 and 3 reach all hosts without loss, so that they can be their entry points.
func randomLayout(seed uint64) layout {
	random := rand.New(rand.NewPCG(seed, 2))
	l := layout{size: 4 + random.IntN(4), seed: seed, nat: random.IntN(2) == 0, fullMesh: 3 * random.IntN(2)}

	distance := make([]time.Duration, l.size+1) // from the backbone
	for host := 1; host <= l.size; host++ {
		distance[host] = []time.Duration{ms, 5 * ms, 20 * ms, 70 * ms}[random.IntN(4)]
		if host != 2 && host != 3 && random.IntN(3) == 0 {
			l.leaves = append(l.leaves, host)
		}
	}

	lines := map[[2]int]line{}
	up := &queue{rate: []float64{256e3, 2e6, 10e6}[random.IntN(3)], buffer: time.Second}
	for a := 1; a <= l.size; a++ {
		for b := a + 1; b <= l.size; b++ {
			ln := line{delay: distance[a] + distance[b]}
			if random.IntN(3) == 0 {
				ln.delay += time.Duration(random.IntN(100)) * ms
			}
			ln.jitter = time.Duration(random.Float64() * 0.4 * float64(ln.delay))

			if entry := a == 2 || a == 3 || b == 2 || b == 3; !entry {
				ln.loss = []float64{0, 0.005, 0.02, 0.05, 0.1, 1}[random.IntN(6)]
			}
			lines[[2]int{b, a}] = ln
			if a == branch {
				ln.queue = up
			}
			lines[[2]int{a, b}] = ln
		}
	}

	l.lines = func(from, to int) line { return lines[[2]int{from, to}] }
	return l
}

// TestSteadyConditions checks that paths stay put. The cluster itself checks that no frame loops.
func TestSteadyConditions(t *testing.T) {
	total := labtest.Size(t, 3*time.Minute, 3*steadyTime)
	for _, seed := range labtest.Seeds(t, 2, 20) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			l := randomLayout(seed)
			t.Logf("%d hosts, leaves %v, NAT %t, FullMesh %d; host 1 to host 4: %+v", l.size, l.leaves, l.nat, l.fullMesh, l.lines(1, 4))
			simulate(t, l, func(t *testing.T, c *cluster) {
				var flows sync.WaitGroup
				for _, pair := range [][2]int{{1, 4}, {l.size, 1}, {2, l.size}} {
					if a, b := c.hosts[pair[0]], c.hosts[pair[1]]; pair[0] != 4 || pair[1] != 1 {
						flows.Go(func() { checkSteady(t, a, b, total) })
					}
				}
				flows.Wait()

				for _, number := range l.leaves {
					require.Zero(t, c.hosts[number].relayed.Load(), "leaf %d", number)
				}
			})
		})
	}
}

func checkSteady(t *testing.T, a, b *host, total time.Duration) {
	const interval = 200 * ms
	a.ping(b, interval, time.Minute) // opens the path, and finds the best relay
	there, back := a.watch(b), b.watch(a)

	r := a.ping(b, interval, total)
	if r.duplicated > 0 || r.longestGap > 2*time.Second {
		t.Errorf("from host %d to host %d: %+v", a.number, b.number, r)
	}

	for _, changes := range [][]change{there(), back()} {
		for i := 1; i < len(changes); i++ {
			if changes[i].at.Sub(changes[i-1].at) < steadyTime {
				t.Errorf("the path between hosts %d and %d has changed too often: %v", a.number, b.number, changes)
				break
			}
		}
	}
}
