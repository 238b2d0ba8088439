package failovertest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay/overlaytest"
)

// TestReplacementGap replaces a peer as a migration from Weave Net or a rollback does: the old peer stops without
// an announcement, and a peer of the other kind starts under its name without saved state. That peer's
// containers must be reachable again within a second of the stop.
func TestReplacementGap(t *testing.T) {
	for name, s := range map[string]struct {
		older   []int // the hosts without our extensions of the protocol at first
		toOlder bool
	}{
		"first host": {older: []int{1, 2, 3}},
		"last host":  {older: []int{1}},
		"rollback":   {toOlder: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, false, s.older...)
				c.ping(10*time.Millisecond, 84)

				c.hosts[1].stop()
				time.Sleep(100 * time.Millisecond)
				port := overlaytest.NewPort("test")
				c.startWith(1, hostSpec{port: port, targets: []int{2, 3}, legacy: s.toOlder})

				// The pinger needs three seconds to start, so this test sends its own requests to host 2,
				// which the pinger answers.
				request := append([]byte{2, 1, 0, 0, 0, 2, 2, 1, 0, 0, 0, 1, 8, 0, 0x45}, make([]byte, 83)...)
				for range 90 {
					require.NoError(t, port.Inject(request))
					time.Sleep(10 * time.Millisecond)
				}
				require.NotEmpty(t, port.Written(), "no reply has arrived")
			})
		})
	}
}
