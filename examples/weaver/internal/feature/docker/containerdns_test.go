package docker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestWaitingQueryContinuesAtOnce checks the wait of a query that has arrived while the daemon was down. It
// must end as soon as the new daemon knows the answer, however long that has taken.
func TestWaitingQueryContinuesAtOnce(t *testing.T) {
	for _, after := range []time.Duration{0, 55 * time.Millisecond, 8 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			known := time.Now().Add(after)
			isKnown := func() bool { return !time.Now().Before(known) }

			require.True(t, await(t.Context(), completeTimeout, isKnown))
			require.Less(t, time.Since(known), 50*time.Millisecond)
		})
	}
}
