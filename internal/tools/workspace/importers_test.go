//go:build importers

// These tests use the committed HEAD the way other projects do: downloaded with git into an empty
// module cache, without go.work. Run them with "make test-importers".

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/mod/module"
)

func TestImporters(t *testing.T) {
	w, err := openWorkspace(".")
	require.NoError(t, err)
	m, err := w.newMirror()
	require.NoError(t, err)
	defer func() { require.NoError(t, m.close()) }()

	for _, c := range []struct {
		name string
		test func(*testing.T, *workspace, *mirror)
	}{
		{"KubernetesIsNotUpgraded", testKubernetesIsNotUpgraded},
		{"FrontPages", testFrontPages},
		{"NewestDependencies", testNewestDependencies},
		{"LatestGVisor", testLatestGVisor},
		{"PinIsCurrent", testPinIsCurrent},
		{"PinVerifies", testPinVerifies},
		{"Install", testInstall},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(t, w, m) })
	}
}

// A project is a module that belongs to one of our users.
type project struct {
	t   *testing.T
	m   *mirror
	dir string
}

func newProject(t *testing.T, m *mirror) project {
	p := project{t, m, t.TempDir()}
	p.run("mod", "init", "example.com/project")
	return p
}

// run runs the go command in the project and returns its output.
func (p project) run(args ...string) string {
	p.t.Helper()
	out, err := p.m.goCommand(p.dir, args...)
	require.NoError(p.t, err, out)
	return out
}

// imports makes the project a program that imports the given packages.
func (p project) imports(packages ...string) {
	source := "package main\n\n"
	for _, path := range packages {
		source += fmt.Sprintf("import _ %q\n", path)
	}
	require.NoError(p.t, os.WriteFile(filepath.Join(p.dir, "main.go"), []byte(source+"\nfunc main() {}\n"), 0o644))
}

// versions returns the versions that the project's go.mod requires, by module path.
func (p project) versions() map[string]string {
	mod, err := readMod(filepath.Join(p.dir, "go.mod"))
	require.NoError(p.t, err)
	versions := map[string]string{}
	for _, r := range mod.Require {
		versions[r.Mod.Path] = r.Mod.Version
	}
	return versions
}

func testKubernetesIsNotUpgraded(t *testing.T, _ *workspace, m *mirror) {
	packages := []string{"k8s.io/client-go/rest"}
	p := newProject(t, m)
	p.imports(packages...)
	p.run("get", "k8s.io/client-go/rest@v0.33.4")
	before := p.versions()
	require.Equal(t, "v0.33.4", before["k8s.io/client-go"])

	for _, name := range []string{"mesh", "ipam", "dns", "sleeve", "fastdp", "odp", "crypto", "sleeve/station"} {
		packages = append(packages, sdk+"/"+name)
	}
	p.imports(packages...)
	p.run(append([]string{"get", sdk + "@main"}, packages[1:]...)...)
	p.run("get", ".") // adds the checksums that the newer golang.org/x modules need
	after := p.versions()
	require.Contains(t, after, sdk)
	for path, version := range before {
		if after[path] == version {
			continue
		}
		t.Logf("%s changed from %s to %s", path, version, after[path])
		require.NotContains(t, path, "k8s.io/")
	}
}

// testPinIsCurrent checks that "go install" builds the daemon from the same SDK sources as a checkout does.
func testPinIsCurrent(t *testing.T, w *workspace, _ *mirror) {
	commit, err := w.pinnedSDK()
	require.NoError(t, err)
	if hash, err := module.PseudoVersionRev(commit); err == nil { // otherwise the version is a tag
		commit = hash
	}
	_, err = run(w.root, nil, "git", "merge-base", "--is-ancestor", commit, "HEAD")
	require.NoError(t, err, "the pinned commit is not in the history of HEAD; run make pin")

	dirs, err := run(w.root, []string{"GOOS=linux"}, "go", "list", "-deps", "-f", `{{if and .Module (eq .Module.Path "`+sdk+`")}}{{.Dir}}{{end}}`, daemon+"/...")
	require.NoError(t, err)
	args := []string{"diff", "--name-only", commit, "HEAD", "--", "go.mod", ":(exclude)*_test.go"}
	for dir := range strings.Lines(dirs) {
		args = append(args, ":(glob)"+filepath.Join(strings.TrimSpace(dir), "*"))
	}
	changed, err := run(w.root, nil, "git", args...)
	require.NoError(t, err)
	require.Empty(t, changed, "these SDK sources differ from the pinned commit; run make pin")
}

// testPinVerifies checks the pinned commit against the daemon's go.sum, which "go install" does not read.
func testPinVerifies(t *testing.T, w *workspace, m *mirror) {
	clone, err := w.checkOut("HEAD", t.TempDir())
	require.NoError(t, err)
	_, err = m.goCommand(filepath.Join(clone, "examples", "weaver"), "list", "-deps", "-test", "./...")
	require.NoError(t, err, "run make pin")
}

func testInstall(t *testing.T, _ *workspace, m *mirror) {
	bin := t.TempDir()
	_, err := run(bin, append(slices.Clone(m.env), "GOBIN="+bin), "go", "install", daemon+"@latest")
	require.NoError(t, err, "the daemon does not build with the pinned SDK; run make pin")
	out, err := run(bin, nil, filepath.Join(bin, "weaver"), "demo")
	require.NoError(t, err, "the demo fails with the pinned SDK; run make pin\n%s", out)
}
