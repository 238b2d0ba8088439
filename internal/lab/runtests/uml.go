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
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/debian"
)

const (
	// umlRelease is the first Debian release whose User Mode Linux does not need ptrace, which
	// makes it several times faster.
	umlRelease = "forky"
	// noUML is an empty marker file in the cache. Its modification time records when the build
	// last failed. Tests fall back to other guests in the meantime.
	noUML = "no-uml"
	// umlRetry is the delay before a failed build is retried.
	umlRetry = 24 * time.Hour
)

var (
	//go:embed uml.config
	umlConfig []byte
	//go:embed uml.sh
	umlScript string
)

// kernelTools are the programs that a kernel build needs besides gcc and make.
var kernelTools = debian.Packages{
	Whole:    []string{"bc", "bison", "flex", "m4", "xz-utils"},
	Bare:     []string{"bison", "m4"}, // even if they are installed, because uml.sh names their files
	Programs: []string{"usr/bin/*"},
}

// fetchUML builds User Mode Linux, unless the cache has a build with the current options. Debian's own
// build lacks the nftables families for IP, so it cannot run the data path suite.
func fetchUML(ctx context.Context) error {
	cache, err := lab.Cache()
	if err != nil {
		return err
	}
	mark := filepath.Join(cache, noUML)
	if failed, err := os.Stat(mark); err == nil && time.Since(failed.ModTime()) < umlRetry {
		return fmt.Errorf("its build has failed recently; to try again, remove %s", mark)
	}
	isCurrent := func() bool {
		config, _ := os.ReadFile(filepath.Join(cache, "uml/config"))
		return string(config) == string(umlConfig)
	}
	err = lab.Fetch(ctx, "uml", isCurrent, buildUML)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return errors.Join(err, os.RemoveAll(mark), os.WriteFile(mark, nil, 0o644))
}

// buildUML returns a directory with the files "linux" and "config".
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
	result := filepath.Join(scratch, "uml")
	if err := os.Mkdir(result, 0o755); err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(result, "config"), umlConfig, 0o644); err != nil {
		return "", err
	}

	fmt.Println("building User Mode Linux for tests; this takes about six minutes on two cores, once")
	cmd := exec.CommandContext(ctx, "sh", "-c", umlScript, "uml.sh", source, tools, result)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building the kernel: %w: %s", err, out)
	}
	return result, nil
}
