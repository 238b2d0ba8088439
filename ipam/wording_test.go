package ipam

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Clients tell the harmless hold-down from a fault by this word in Status.NotGiving, so the hold-down
// must keep it and no other condition may use it.
func TestHoldDownWording(t *testing.T) {
	for x := condition(1); x != 0; x <<= 1 {
		if x == holdDown {
			require.Contains(t, x.String(), "hold-down")
		} else {
			require.NotContains(t, x.String(), "hold-down")
		}
	}
}
