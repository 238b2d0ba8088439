package nodetest_test

import (
	"fmt"
	"testing"

	"github.com/overweave/overweave/fastdp/node/internal/simulation"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestSimulation runs random clusters through random operations and faults; see docs/design/simulation.md.
func TestSimulation(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 2, 50) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			report := simulation.Run(t, seed)
			if report != "" || t.Failed() {
				replay := fmt.Sprintf("OVERWEAVE_FIRST_SEED=%d OVERWEAVE_SEEDS=1 go test -count=20 -failfast -run TestSimulation ./fastdp/node/nodetest", seed)
				t.Errorf("seed %d failed; to replay it, run:\n%s\n%s", seed, replay, report)
			}
		})
	}
}
