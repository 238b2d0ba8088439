package daemontest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// Releases lists the commits of all released versions, oldest first.
var Releases = []string{"c29b6c2", "7350fda", "78cffd64", "8551eccb", "33b41f34", "13f03ddf"}

// building keeps parallel tests from building the same release at the same time.
var building sync.Mutex

// WeaverAt returns the path of the weaver command of a release. It builds the command from the git
// history and caches it with the other programs for tests. The test is [labtest.Heavy].
func WeaverAt(t *testing.T, commit string) string {
	t.Helper()
	labtest.Heavy(t)
	building.Lock()
	defer building.Unlock()
	tools, err := lab.Toolbox()
	must(t, err)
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
		if err != nil {
			t.Fatalf("%s %v: %v: %s", name, args, err, out)
		}
	}
	workspace, err := exec.Command("go", "env", "GOWORK").Output()
	must(t, err)
	top := filepath.Dir(string(workspace))
	git := []string{"-c", "safe.directory=" + top}
	if exec.Command("git", append(git, "-C", top, "cat-file", "-e", commit)...).Run() != nil {
		labtest.Unavailable(t, errors.New("the history of the repository, to build release "+commit))
	}
	command(top, "git", append(git, "archive", "--output", archive, commit)...)
	command(source, "tar", "-xf", archive)
	partial := weaver + "." + strconv.Itoa(os.Getpid()) // the tests of other packages may build it too
	// Without inlining, the release's own packages compile a quarter faster.
	command(source, "go", "build", "-trimpath", "-gcflags=work=-dwarf=false -l", "-ldflags=-s", "-o", partial, "./examples/weaver")
	must(t, os.Rename(partial, weaver))
	return weaver
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
