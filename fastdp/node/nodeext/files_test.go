package nodeext

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestFiles checks that a directory without a final slash contains the files, unless there are already files beside it.
func TestFiles(t *testing.T) {
	dir := t.TempDir()
	folder := filepath.Join(dir, "folder")
	require.NoError(t, os.Mkdir(folder, 0o700))
	for prefix, want := range map[string]string{
		folder:                      filepath.Join(folder, StateFile),
		folder + "/":                filepath.Join(folder, StateFile),
		folder + "/db-":             filepath.Join(folder, "db-"+StateFile),
		filepath.Join(dir, "new/x"): filepath.Join(dir, "new/x"+StateFile),
	} {
		got, err := Prefix(prefix).File(StateFile)
		require.NoError(t, err)
		require.Equal(t, want, got)
		require.DirExists(t, filepath.Dir(got))
	}
	require.NoError(t, os.WriteFile(folder+StateFile, nil, 0o600))
	got, err := Prefix(folder).File(AllocationsFile)
	require.NoError(t, err)
	require.Equal(t, folder+AllocationsFile, got, "as an earlier version did")
}
