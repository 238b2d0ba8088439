package atomicfile

import (
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/fsynctest"
)

func requireContent(t *testing.T, path, want string) {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want, string(content))
}

func TestContentIsOnDiskBeforeItReplacesFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, Write(path, []byte("old"), 0o600))

	err := fsynctest.Fail(t, func() error { return Write(path, []byte("new"), 0o600) })
	require.ErrorIs(t, err, syscall.EIO)

	requireContent(t, path, "old")
	require.NoFileExists(t, path+".new")
}

func TestWriteUnsyncedDoesNotWaitForDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, fsynctest.Fail(t, func() error { return WriteUnsynced(path, []byte("new"), 0o600) }))
	requireContent(t, path, "new")
}

func TestLeftoverDoesNotWidenPermissions(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no permission bits")
	}
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path+".new", []byte("left by a crash"), 0o644))

	require.NoError(t, Write(path, []byte("secret"), 0o600))

	requireContent(t, path, "secret")
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
}
