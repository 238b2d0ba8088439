//go:build importers

package main

import (
	"go/version"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/mod/semver"
)

// testNewestDependencies builds all public packages of the SDK in a project that keeps its dependencies up to date.
// "go get -u" cannot do that, because it gives up if one module's latest version needs a newer Go.
func testNewestDependencies(t *testing.T, w *workspace, m *mirror) {
	packages, err := importablePackages(w.root)
	require.NoError(t, err)
	packages = slices.DeleteFunc(packages, func(path string) bool { return strings.HasPrefix(path, daemon) })

	p := newProject(t, m)
	p.imports(packages...)
	p.run("get", sdk+"@main")
	p.run("get", ".")

	before := p.versions()
	upgrades := []string{"get"}
	for _, path := range slices.Sorted(maps.Keys(before)) {
		if !isOurs(path) {
			upgrades = append(upgrades, path+"@"+p.newestVersion(path, before[path]))
		}
	}
	p.run(upgrades...)
	p.run("get", ".")

	after := p.versions()
	require.NotEqual(t, before, after, "no module was upgraded, not even an indirect dependency")
	for _, path := range slices.Sorted(maps.Keys(after)) {
		t.Log(path, before[path], "=>", after[path])
	}
	p.run("build", "-o", os.DevNull, ".")
}

// newestVersion returns the newest release of a module that the installed Go can build, or else the current version.
func (p project) newestVersion(path, current string) string {
	toolchain := p.run("env", "GOVERSION")

	candidates := strings.Fields(p.run("list", "-m", "-versions", "-f", `{{join .Versions " "}}`, path))
	candidates = slices.DeleteFunc(candidates, func(v string) bool { return semver.Prerelease(v) != "" })

	for _, candidate := range slices.Backward(candidates) {
		out := p.run("list", "-m", "-f", "{{.Version}} {{.GoVersion}}", path+"@"+candidate)
		found, needs, _ := strings.Cut(out, " ")
		if semver.Compare(found, current) <= 0 {
			break
		}
		if version.Compare("go"+needs, toolchain) <= 0 {
			return found
		}
	}
	return current
}

// testLatestGVisor runs the tests of our TCP/IP stack after "go get -u". gVisor has no releases, so that command
// selects its latest commit, whose address types differ from those of the commit in our go.mod.
func testLatestGVisor(t *testing.T, _ *workspace, m *mirror) {
	const netstack = sdk + "/sleeve/port/netstack"

	p := newProject(t, m)
	p.imports(netstack)
	p.run("get", "-t", netstack+"@main")
	pinned := p.versions()["gvisor.dev/gvisor"]

	p.run("get", "-u", "./...")
	require.NotEqual(t, pinned, p.versions()["gvisor.dev/gvisor"])

	p.run("test", "-mod=mod", netstack)
}
