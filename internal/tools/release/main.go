// Command release builds everything that a release of Overweave consists of, from a clean checkout and without Docker:
//
//	weaver-linux-ARCH          static binaries
//	weaver-station-OS-ARCH     the program for laptops
//	weaver_VERSION_ARCH.deb    packages with a systemd unit, a configuration file, and links for `weave` and the CNI plugin
//	weaver-VERSION.ARCH.rpm
//	weaver-image.tar           a container image for amd64 and arm64, as an archive of an OCI layout
//	weaver-kubernetes.yaml     the manifest of the Kubernetes add-on, and the same as a Helm chart
//	weaver-chart.tgz
//	weaver.cdx.json            the modules in weaver (CycloneDX)
//	SHA256SUMS
//
// The same commit and Go version give the same bytes. It is a module of its own, so that programs that import Overweave do not get
// the modules needed here.
package main

import (
	"debug/buildinfo"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// release is what all parts of a release share.
type release struct {
	root    string // the checkout
	dir     string // where the files go
	version string // of the module, such as v1.2.3 or a pseudo-version
	time    time.Time
	build   *buildinfo.BuildInfo
}

func main() {
	out := flag.String("o", "dist", "folder for the files")
	root := flag.String("C", ".", "folder of the checkout")
	flag.Parse()
	if err := run(*root, *out); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func run(root, out string) error {
	if changes, err := git(root, "status", "--porcelain"); err != nil || changes != "" {
		return errors.Join(err, fmt.Errorf("the checkout has uncommitted changes: %q", changes))
	}
	seconds, err := git(root, "show", "--no-patch", "--format=%ct", "HEAD")
	if err != nil {
		return err
	}
	unix, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return err
	}
	r := &release{root: root, time: time.Unix(unix, 0).UTC()}
	if r.dir, err = filepath.Abs(out); err != nil {
		return err
	}
	if err := os.MkdirAll(r.dir, 0o755); err != nil {
		return err
	}
	for _, step := range []func() error{
		func() error { return r.binaries(root) }, r.packages, r.image, r.kubernetes, r.materials, r.checksums,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	fmt.Println(r.version, "is in", r.dir)
	return nil
}

func git(root string, args ...string) (string, error) {
	out, err := exec.Command("git", append([]string{"-C", root}, args...)...).Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w", args[0], err)
	}
	return strings.TrimSpace(string(out)), nil
}
