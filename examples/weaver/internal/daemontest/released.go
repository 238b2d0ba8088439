package daemontest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// Releases lists the commits of all released versions, oldest first.
var Releases = []string{"c29b6c2", "7350fda"}

// building keeps parallel tests from building the same release at the same time.
var building sync.Mutex

// WeaverAt returns the path of the weaver command of a release. It builds the command from the git
// history and caches it with the other programs for tests.
func WeaverAt(t *testing.T, commit string) string {
	t.Helper()
	building.Lock()
	defer building.Unlock()
	tools, err := lab.Toolbox()
	require.NoError(t, err)
	weaver := filepath.Join(filepath.Dir(tools), "released", "weaver-"+commit)
	if _, err := os.Stat(weaver); err == nil {
		return weaver
	}
	source := t.TempDir()
	archive := filepath.Join(source, "source.tar")
	command := func(dir, name string, args ...string) {
		cmd := exec.Command(name, args...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s %v: %s", name, args, out)
	}
	workspace, err := exec.Command("go", "env", "GOWORK").Output()
	require.NoError(t, err)
	top := filepath.Dir(string(workspace))
	git := []string{"-c", "safe.directory=" + top}
	if exec.Command("git", append(git, "-C", top, "cat-file", "-e", commit)...).Run() != nil {
		labtest.Unavailable(t, errors.New("the history of the repository, to build release "+commit))
	}
	command(top, "git", append(git, "archive", "--output", archive, commit)...)
	command(source, "tar", "-xf", archive)
	fresh := filepath.Join(source, "weaver")
	command(source, "go", "build", "-trimpath", "-o", fresh, "./examples/weaver")
	require.NoError(t, os.MkdirAll(filepath.Dir(weaver), 0o755))
	program, err := os.ReadFile(fresh)
	require.NoError(t, err)
	partial := weaver + "." + filepath.Base(source)
	require.NoError(t, os.WriteFile(partial, program, 0o755))
	require.NoError(t, os.Rename(partial, weaver))
	return weaver
}
