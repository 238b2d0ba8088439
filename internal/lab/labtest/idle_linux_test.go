package labtest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
)

// TestIdleGuestIsReplaced checks that the orderly shutdown of an idle guest does not count as its death.
func TestIdleGuestIsReplaced(t *testing.T) {
	enterGuest()
	if lab.InGuest() {
		return // the host only needs a test that passes
	}
	Heavy(t)
	if RaceEnabled {
		t.Skip("a guest has no race detector")
	}

	candidates, err := lab.Guests()
	if err != nil {
		Unavailable(t, err)
	}
	guest := candidates[0]
	idle, err := guests.session(t, guest)
	if err != nil {
		Unavailable(t, err)
	}
	require.ErrorIs(t, idle.until("no such file", time.Time{}), errGone)

	output, code, err := guests.runIn(t, guest, true)
	require.NoError(t, err)
	require.Zero(t, code, output)
	require.True(t, hasResult(output, "PASS", t.Name()), output)
}
