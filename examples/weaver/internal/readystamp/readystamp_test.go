package readystamp

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestFresh(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "weaver.sock")
	for range 2 {
		require.False(t, Fresh(socket))
		require.NoError(t, Touch(socket))
		require.True(t, Fresh(socket))
		old := time.Now().Add(-2 * grace)
		require.NoError(t, os.Chtimes(Path(socket), old, old))
	}
}
