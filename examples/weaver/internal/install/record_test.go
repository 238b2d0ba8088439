package install

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/compose/nodeext"
)

// TestRemoveState uses a prefix that turns the name of the daemon's directory into the name of somebody else's.
func TestRemoveState(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "www"), 0o700))
	for _, name := range []string{"wwweaver.db", "wwipam.db", "wwnotes", "www/index.html"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("x"), 0o600))
	}

	require.NoError(t, RemoveState(nodeext.Prefix(filepath.Join(dir, "ww"))))

	require.Equal(t, map[string]string{"wwnotes": "x"}, contents(t, dir))
	require.FileExists(t, filepath.Join(dir, "www/index.html"))
}
