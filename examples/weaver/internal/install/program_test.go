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
