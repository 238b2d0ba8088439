package nodetest_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/overweave/overweave/fastdp/node/internal/simulation"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestSimulation runs random clusters through random operations and faults; see docs/design/simulation.md.
func TestSimulation(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 2, 50) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			checkReport(t, "TestSimulation", seed, simulation.Run(t, seed))
		})
	}
}

// TestRecovery runs random clusters through lost disks and long outages. With -v, it prints the
// causes of the duplicate addresses. Each seed also separates a cluster with intact disks for less
// than the reclaim delay, which by itself must cause no duplicate.
func TestRecovery(t *testing.T) {
	total := map[simulation.Cause]int{}
	for _, seed := range labtest.Seeds(t, 2, 100) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			count := func(report string, duplicates map[simulation.Cause]int) {
				checkReport(t, "TestRecovery", seed, report)
				for cause, n := range duplicates {
					total[cause] += n
				}
			}

			count(simulation.RunRecovery(t, seed))
			count(simulation.RunSeparation(t, seed))
		})
	}

	for _, cause := range slices.Sorted(maps.Keys(total)) {
		t.Logf("%d duplicate addresses: %s", total[cause], cause)
	}
}

func checkReport(t *testing.T, test string, seed uint64, report string) {
	if report != "" || t.Failed() {
		replay := fmt.Sprintf("OVERWEAVE_FIRST_SEED=%d OVERWEAVE_SEEDS=1 go test -count=20 -failfast -run '^%s$' ./fastdp/node/nodetest", seed, test)
		t.Errorf("seed %d failed; to replay it, run:\n%s\n%s", seed, replay, report)
	}
}
