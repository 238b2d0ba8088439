// Package cli implements the commands of the weaver program.
package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime/debug"

	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/examples/weaver/internal/cninode"
	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/podman"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/kernel/memlock"
)

// version is the version of this program. The Go toolchain derives it from the tag or the commit.
var version = moduleVersion(debug.ReadBuildInfo())

// moduleVersion returns the module version in the build information: that of a release, or a pseudo-version of a commit.
func moduleVersion(info *debug.BuildInfo, ok bool) string {
	if !ok || info.Main.Version == "" || info.Main.Version == "(devel)" {
		return "devel" // built without version control
	}
	return info.Main.Version
}

// Main runs the program and returns its exit status. Depending on how the process was started, it
// acts as weaver, as the weave command, as a CNI or Podman plugin, or as the entry point of a container that
// waits for its network. A non-empty customVersion replaces the module version.
func Main(customVersion string) int {
	version = cmp.Or(customVersion, version)
	if wait.Called() {
		return wait.Main()
	}
	if cninode.CalledAsLoopback() {
		return cninode.LoopbackMain()
	}
	if cni.Called() {
		return cni.Main()
	}
	if podman.Called() {
		return podman.Main(version)
	}
	memlock.Raise() // for the daemon's eBPF programs

	ctx, stop := interruptContext()
	defer stop()
	stdout, stderr := escape.NewWriter(os.Stdout), escape.NewWriter(os.Stderr)
	defer stdout.Flush()
	defer stderr.Flush()
	if calledAsWeave(os.Args) {
		return runWeave(ctx, stdout, stderr)
	}
	done, err := calledByWeaveNet(ctx)
	if !done {
		err = execute(ctx, os.Args[1:], stdout, stderr)
	}
	interrupted := ctx.Err() != nil
	if err != nil && !interrupted { // also for an invalid flag, which the command never sees
		err = errors.Join(err, systemd.FromEnvironment().DiscardHandover())
	}
	var code exitCode
	switch {
	case errors.As(err, &code):
		return int(code)
	case err != nil && interrupted && errors.Is(err, context.Canceled):
		fmt.Fprintln(stderr, "weaver: interrupted")
		return 130 // the exit status that shells report for SIGINT
	case err != nil:
		fmt.Fprintln(stderr, "weaver:", status.OneLine(suggestSudo(err).Error()))
		if errors.As(err, new(refusedStart)) {
			return systemdunit.ExitRefused
		}
		return 1
	}
	return 0
}

// suggestSudo names the likely cause if an ordinary user lacks a permission.
func suggestSudo(err error) error {
	if os.Geteuid() > 0 && errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; run the command with sudo", err)
	}
	return err
}

// exitCode is an error that ends the process with an exit code, and prints nothing.
type exitCode int

func (c exitCode) Error() string { return fmt.Sprintf("exit code %d", int(c)) }
