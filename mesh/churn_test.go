package mesh

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestDeadWorkersLeaveTheMembers: every second a worker joins a sparse mesh, and exits four seconds later.
// Each new worker compares topologies with its target, which must not spread the dead workers again.
func TestDeadWorkersLeaveTheMembers(t *testing.T) {
	labtest.Heavy(t)
	const (
		permanent   = 36
		workers     = 80
		firstWorker = 100
		lifetime    = 4 // seconds
	)

	withSparseMesh(t, permanent, nil, func(s *simulation) {
		var alive []*running
		exited := map[peer.Name]time.Time{}
		var longest time.Duration

		for i := range workers {
			alive = append(alive, start(s.t, inMemory(s.net, firstWorker+i, 1+i%permanent)))
			if len(alive) > lifetime {
				alive[0].stop()
				exited[alive[0].Self().Name] = time.Now()
				alive = alive[1:]
			}
			time.Sleep(time.Second)

			for _, r := range s.rs {
				for _, m := range r.Members() {
					if at, dead := exited[m.Name]; dead {
						longest = max(longest, time.Since(at))
					}
				}
			}
		}

		for _, r := range alive {
			r.stop()
		}
		s.t.Logf("a dead worker was a member for %v", longest)
		require.LessOrEqual(s.t, longest, 15*time.Second)
	})
}
