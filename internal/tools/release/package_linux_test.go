package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestPackage installs the Debian package, runs its service under a real systemd, upgrades it under
// traffic, and removes it. All this happens in a sandbox; see the scripts in testdata.
func TestPackage(t *testing.T) {
	for _, tool := range []string{"dpkg", "unshare", "ip", "getent", "/lib/systemd/systemd"} {
		if _, err := exec.LookPath(tool); err != nil || os.Getuid() != 0 {
			unavailable(t, "needs root and "+tool)
		}
	}
	cgroup := newCgroup(t)
	r := &release{root: "../../..", dir: t.TempDir(), version: "v0.0.1", time: time.Unix(1, 0)}
	traffic := filepath.Join(t.TempDir(), "traffic")
	goBuild(t, r.root, "./examples/weaver", r.binary("amd64"))
	goBuild(t, ".", "./testdata/traffic", traffic)
	if err := r.pack("deb", "amd64", "files"); err != nil {
		t.Fatal(err)
	}
	packages, err := filepath.Glob(filepath.Join(r.dir, "*.deb"))
	if err != nil || len(packages) != 1 {
		t.Fatal(packages, err)
	}
	results := t.TempDir()
	cmd := exec.Command("timeout", "--signal=KILL", "300", "unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child",
		"sh", "testdata/sandbox.sh", packages[0], traffic, t.TempDir(), results)
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(cgroup.Fd())}
	out, err := cmd.CombinedOutput()
	logs, _ := filepath.Glob(filepath.Join(results, "log*")) // the pattern is valid
	for _, name := range logs {
		log, _ := os.ReadFile(name)
		t.Logf("%s:\n%s", filepath.Base(name), log)
	}
	left, errLeft := os.ReadFile(filepath.Join(results, "left"))
	if errLeft != nil {
		t.Fatalf("the scenario did not finish: %v\n%s", err, out)
	}
	for line := range strings.Lines(string(left)) {
		if !strings.HasPrefix(line, "./var/lib/dpkg/") && !strings.HasPrefix(line, "./var/log/") {
			t.Errorf("left behind: %s", line)
		}
	}
}

func goBuild(t *testing.T, dir, pkg, program string) {
	cmd := exec.Command("go", "build", "-o", program, pkg)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "CGO_ENABLED=0", "GOARCH=amd64")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func unavailable(t *testing.T, reason string) {
	if os.Getenv("OVERWEAVE_REQUIRE_LAB") == "1" {
		t.Fatal(reason)
	}
	t.Skip(reason)
}

// newCgroup creates a control group that confines the sandbox's systemd, and removes it after the test.
func newCgroup(t *testing.T) *os.File {
	for _, mount := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		if _, err := os.Stat(filepath.Join(mount, "cgroup.controllers")); err != nil {
			continue
		}
		dir, err := os.MkdirTemp(mount, "overweave-package-")
		if err != nil {
			unavailable(t, "needs a writable cgroup2 hierarchy: "+err.Error())
		}
		f, err := os.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			f.Close()
			removeCgroup(t, dir)
		})
		return f
	}
	unavailable(t, "needs a cgroup2 hierarchy")
	return nil
}

// removeCgroup removes a control group and its descendants, which must have no processes.
func removeCgroup(t *testing.T, dir string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if e.IsDir() {
			removeCgroup(t, filepath.Join(dir, e.Name()))
		}
	}
	if err := syscall.Rmdir(dir); err != nil {
		t.Errorf("remove %s: %v", dir, err)
	}
}
