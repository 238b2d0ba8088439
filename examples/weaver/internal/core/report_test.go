package core

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/format/atomicfile"
)

// TestReplaced replaces the program of a process, as an upgrade does.
func TestReplaced(t *testing.T) {
	sleep, err := exec.LookPath("sleep")
	require.NoError(t, err)
	program, err := os.ReadFile(sleep)
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "sleep")
	require.NoError(t, os.WriteFile(path, program, 0o700))
	process := exec.Command(path, "1000")
	require.NoError(t, process.Start())
	defer func() { _ = process.Process.Kill(); _ = process.Wait() }()
	pid := fmt.Sprint(process.Process.Pid)
	require.False(t, replaced(pid))
	require.NoError(t, atomicfile.Write(path, program, 0o700))
	require.True(t, replaced(pid))
}
