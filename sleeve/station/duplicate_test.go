package station

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

// TestCopiedDirectory starts a station from a copy of a running station's directory.
func TestCopiedDirectory(t *testing.T) {
	hub := found(t, Config{Password: testPassword})
	dir, copied := t.TempDir(), t.TempDir()
	c := Config{Password: testPassword, Peers: []string{hub.ListenAddr().String()}, Dir: dir}
	original := found(t, c)
	require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))

	c.Dir = copied
	err := requireFails(t, t.Context(), c, mesh.ErrNameTaken)
	require.ErrorContains(t, err, original.ListenAddr().String())
	require.ErrorContains(t, err, copied+" was copied")
	require.Len(t, original.Status().Mesh.Connections, 1)
	require.Len(t, hub.Status().Mesh.Conflicts, 1)
}
