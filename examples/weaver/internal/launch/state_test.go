package launch

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRemoveState uses a prefix that turns the name of the daemon's directory into the name of somebody else's.
func TestRemoveState(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "www"), 0o700))
	for _, name := range []string{"wwweaver.db", "wwipam.db", "wwnotes", "www/index.html"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("x"), 0o600))
	}

	var c Config
	c.DBPrefix = filepath.Join(dir, "ww")
	require.NoError(t, RemoveState(c))

	left, err := filepath.Glob(dir + "/*")
	require.NoError(t, err)
	require.Equal(t, []string{filepath.Join(dir, "wwnotes"), filepath.Join(dir, "www")}, left)
	require.FileExists(t, filepath.Join(dir, "www/index.html"))
}
