package reason

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A status that was decoded from JSON has only the text of an error. Released clients recognize a
// harmless connection to the peer itself by this text, so it must not change.
func TestSelfWording(t *testing.T) {
	require.EqualError(t, ErrSelf, "connected to ourselves")
}
