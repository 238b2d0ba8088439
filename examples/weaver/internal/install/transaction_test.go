package install

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// contents returns the text of the readable files in dir by their names.
func contents(t *testing.T, dir string) map[string]string {
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	found := map[string]string{}
	for _, e := range entries {
		if text, err := os.ReadFile(filepath.Join(dir, e.Name())); err == nil {
			found[e.Name()] = string(text)
		}
	}
	return found
}

func TestTransaction(t *testing.T) {
	dir := t.TempDir()
	before := map[string]string{"changed": "old", "removed": "old", "stuck": "old"}
	for name, text := range before {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "stuck.new", "occupied"), 0o700)) // keeps "stuck" from being replaced
	write := func(name, text string) File {
		return File{Path: filepath.Join(dir, name), Content: []byte(text), Mode: 0o600}
	}
	files := []File{write("changed", "new"), write("removed", ""), write("added", "new"), write("absent", "")}

	var failed transaction
	require.Error(t, failed.apply(append(files, write("stuck", "new"))))
	require.NoError(t, failed.rollBack())
	require.Equal(t, before, contents(t, dir))

	var done transaction
	require.NoError(t, done.apply(files))
	require.NoError(t, done.commit())
	require.Equal(t, map[string]string{"changed": "new", "added": "new", "stuck": "old"}, contents(t, dir))
}

func TestTransactionAfterInterruptedRun(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "unit")
	require.NoError(t, os.WriteFile(path, []byte("current"), 0o600))
	require.NoError(t, os.WriteFile(backup(path), []byte("outdated"), 0o600))

	var changes transaction
	require.NoError(t, changes.apply([]File{{Path: path, Content: []byte("new"), Mode: 0o666}}))
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.EqualValues(t, 0o666, info.Mode().Perm(), "regardless of the umask")

	require.NoError(t, changes.rollBack())
	require.Equal(t, map[string]string{"unit": "current"}, contents(t, dir))
}

func TestTransactionRemovesItsDirectories(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "a", "b", "file")

	var changes transaction
	require.NoError(t, changes.apply([]File{{Path: path, Content: []byte("new"), Mode: 0o600}}))
	require.Equal(t, []string{filepath.Join(dir, "a"), filepath.Dir(path), path}, changes.created)

	require.NoError(t, changes.rollBack())
	require.NoDirExists(t, filepath.Join(dir, "a"))
	require.DirExists(t, dir)
}

func TestTransactionSkipsOptionalFile(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "stuck.new", "occupied"), 0o700))

	var changes transaction
	require.NoError(t, changes.apply([]File{
		{Path: filepath.Join(dir, "stuck"), Content: []byte("new"), Mode: 0o600, optional: true},
		{Path: filepath.Join(dir, "needed"), Content: []byte("new"), Mode: 0o600},
	}))
	require.NoError(t, changes.commit())

	require.Len(t, changes.skipped, 1)
	require.Equal(t, map[string]string{"needed": "new"}, contents(t, dir))
}
