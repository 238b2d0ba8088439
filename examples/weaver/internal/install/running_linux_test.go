package install

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// TestSnapshot lets the test's process take the place of the daemon.
func TestSnapshot(t *testing.T) {
	self := Service{systemdunit.State{PID: os.Getpid()}}
	require.Nil(t, self.Snapshot())

	edited := File{Path: filepath.Join(t.TempDir(), "edited"), Content: []byte("old\n"), Mode: 0o600}
	created := File{Path: filepath.Join(t.TempDir(), "created"), Content: []byte("new\n"), Mode: 0o600}
	require.NoError(t, edited.write())

	kept, err := TakeSnapshot(edited.Path, created.Path).Keep()
	require.NoError(t, err)
	defer kept.Close()

	snapshot := self.Snapshot()
	require.Empty(t, snapshot.Changed(Plan{}))
	require.Equal(t, []string{created.Path}, snapshot.Changed(Plan{Files: []File{created}}))

	require.NoError(t, os.WriteFile(edited.Path, []byte("new\n"), 0o600))
	require.Equal(t, []string{edited.Path}, snapshot.Changed(Plan{}))
	require.Empty(t, snapshot.Changed(Plan{Files: []File{edited}}), "the plan reverts the edit")

	text, err := snapshot.Read(edited.Path, 100)
	require.NoError(t, err)
	require.Equal(t, edited.Content, text)
}

func TestPlanOmitsCurrentFiles(t *testing.T) {
	dir := t.TempDir()
	current := File{Path: filepath.Join(dir, "file"), Content: []byte("text"), Mode: 0o600}
	require.NoError(t, current.write())
	require.NoError(t, os.Symlink("file", filepath.Join(dir, "link")))

	differing := []File{
		{Path: current.Path, Content: []byte("other"), Mode: 0o600},
		{Path: current.Path, Content: current.Content, Mode: 0o644},
		{Path: current.Path},
		{Path: filepath.Join(dir, "link"), Content: current.Content, Mode: 0o600},
		{Path: filepath.Join(dir, "new", "file"), Content: current.Content, Mode: 0o600, optional: true},
	}
	absent := File{Path: filepath.Join(dir, "absent")}

	p, err := Service{}.Plan(append([]File{current, absent}, differing...), false)
	require.NoError(t, err)
	require.Equal(t, differing, p.Files)
	require.NoDirExists(t, filepath.Join(dir, "new"))
}
