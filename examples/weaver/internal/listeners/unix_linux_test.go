package listeners

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestListenPrivate also checks the mode that the socket had when it was bound.
func TestListenPrivate(t *testing.T) {
	path := filepath.Join(labtest.TempDir(t), "socket")
	l, err := ListenPrivate(path)
	require.NoError(t, err)
	defer l.Close()

	socket, err := l.File()
	require.NoError(t, err)
	defer socket.Close()
	bound, err := socket.Stat()
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o600), bound.Mode().Perm())

	file, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o600), file.Mode().Perm())
}
