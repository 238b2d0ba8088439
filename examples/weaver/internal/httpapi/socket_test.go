package httpapi

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestControlSocket checks the permissions of the socket, that it replaces the socket of a crashed daemon, and that it does not
// replace that of a running one.
func TestControlSocket(t *testing.T) {
	path := filepath.Join(labtest.TempDir(t), "run", "sock")
	require.NoError(t, os.Mkdir(filepath.Dir(path), 0o755))
	left := fmt.Sprintf("%s.%d", path, os.Getpid()) // by a daemon that died between two steps, and had our number
	for _, name := range []string{path, left} {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Name: name, Net: "unix"})
		require.NoError(t, err)
		l.SetUnlinkOnClose(false)
		require.NoError(t, l.Close())
	}
	l, err := listenUnix(path)
	require.NoError(t, err)
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	_, err = listenUnix(path)
	require.ErrorContains(t, err, "another daemon")
	require.NoError(t, l.Close())
	entries, err := os.ReadDir(filepath.Dir(path))
	require.NoError(t, err)
	require.Empty(t, entries)
}

// TestLongSocketPath checks that the error names the cause, and that a path works if it is shortened as the error says.
func TestLongSocketPath(t *testing.T) {
	path := filepath.Join(labtest.TempDir(t), strings.Repeat("s", 120))
	_, err := ListenControl(path)
	require.Error(t, err)
	var excess int
	_, err = fmt.Sscanf(strings.TrimPrefix(err.Error(), "control socket "+path), ": the path is %d bytes too long", &excess)
	require.NoError(t, err)
	l, err := ListenControl(path[:len(path)-excess])
	require.NoError(t, err)
	require.NoError(t, l.Close())
}
