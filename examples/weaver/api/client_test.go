package api

import (
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDialErrorsWrapTheirCause(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "sock")
	client := NewClient(socket)

	err := client.Ready(t.Context())
	require.ErrorIs(t, err, ErrNoDaemon)
	require.ErrorIs(t, err, fs.ErrNotExist)

	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	require.NoError(t, err)
	l.SetUnlinkOnClose(false)
	require.NoError(t, l.Close())

	err = client.Ready(t.Context())
	require.ErrorIs(t, err, ErrNoDaemon)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)

	// No file mode refuses root, so this cause cannot come from a real socket.
	err = client.explain(os.NewSyscallError("connect", syscall.EACCES))
	require.ErrorIs(t, err, fs.ErrPermission)
	require.NotErrorIs(t, err, ErrNoDaemon)
}
