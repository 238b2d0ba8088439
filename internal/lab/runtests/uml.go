package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/debian"
)

// umlRelease is the first Debian release whose User Mode Linux does not need ptrace, which makes it
// several times faster.
const umlRelease = "forky"

var (
	//go:embed uml.config
	umlConfig string
	//go:embed uml.sh
	umlScript string
)

// kernelTools are the programs that a kernel build needs besides gcc and make.
var kernelTools = debian.Packages{
	Whole:    []string{"bc", "bison", "flex", "m4", "xz-utils"},
	Bare:     []string{"bison", "m4"}, // even if they are installed, because uml.sh names their files
	Programs: []string{"usr/bin/*"},
}

// fetchUML builds User Mode Linux, unless the cache has a build from the current recipe. Debian's own
// build lacks the nftables families for IP, so it cannot run the data path suite.
func fetchUML(ctx context.Context) error {
	path, err := lab.Cache("uml/recipe")
	if err != nil {
		return err
	}
	isCurrent := func() bool {
		recipe, _ := os.ReadFile(path)
		return string(recipe) == umlConfig+umlScript
	}
	return lab.Fetch(ctx, "uml", isCurrent, buildUML)
}

// buildUML returns a directory with the files "linux" and "recipe".
func buildUML(ctx context.Context, scratch string) (string, error) {
	if runtime.GOARCH != "amd64" {
		return "", fmt.Errorf("it requires amd64: %w", errors.ErrUnsupported)
	}
	if _, err := exec.LookPath("gcc"); err != nil {
		return "", err
	}
	tools, err := kernelTools.Download(ctx, filepath.Join(scratch, "tools"))
	if err != nil {
		return "", err
	}
	source, err := downloadLinux(ctx, filepath.Join(scratch, "source"), umlRelease, "linux-source", "linux-source-")
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(scratch, "options"), []byte(umlConfig), 0o644); err != nil {
		return "", err
	}

	fmt.Println("building User Mode Linux for tests; this takes about six minutes on two cores, once")
	cmd := exec.CommandContext(ctx, "sh", "-c", umlScript, "uml.sh", source, tools)
	cmd.Dir = scratch
	// The build must not obey the user's KBUILD_OUTPUT or CROSS_COMPILE, nor our MAKEFLAGS.
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + scratch}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // make passes it on
	cmd.WaitDelay = interruptTime
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building the kernel: %w: %s", err, out)
	}

	result := filepath.Join(scratch, "uml")
	return result, errors.Join(
		os.Mkdir(result, 0o755),
		os.Rename(filepath.Join(scratch, "linux/vmlinux"), filepath.Join(result, "linux")),
		os.WriteFile(filepath.Join(result, "recipe"), []byte(umlConfig+umlScript), 0o644))
}
