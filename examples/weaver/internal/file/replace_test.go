package file

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/rig/fsynctest"
)

func TestContentIsOnDiskBeforeItReplacesFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, Write(path, []byte("old"), 0o600))

	err := fsynctest.Fail(t, func() error { return Write(path, []byte("new"), 0o600) })
	require.ErrorIs(t, err, syscall.EIO)

	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "old", string(content))
	require.NoFileExists(t, path+".new")
}
