package install

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProgramThatOthersCanReplace(t *testing.T) {
	dir := t.TempDir()
	program := filepath.Join(dir, "weaver")
	require.NoError(t, os.WriteFile(program, nil, 0o755))
	require.NoError(t, os.Chmod(dir, 0o777))
	require.False(t, belongsToRoot(program))
}

func TestProgramOutsideSystemDirectories(t *testing.T) {
	if !belongsToRoot("/etc") {
		t.Skip("root does not own /etc in this user namespace")
	}
	require.False(t, isPermanent("/etc"))
}

func TestProgramOfAnotherUser(t *testing.T) {
	// The temporary directory is usually writable by everyone, which would decide the matter.
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("weaver", nil, 0o755))

	if os.Getuid() == 0 {
		require.True(t, belongsToRoot("weaver"))
		if err := os.Chown("weaver", 1000, 1000); err != nil {
			t.Skip("this user namespace has no other user:", err)
		}
	}
	require.False(t, belongsToRoot("weaver"))
}
