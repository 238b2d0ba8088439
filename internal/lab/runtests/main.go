// Command runtests runs `go test` with its arguments, shows progress, and prints a summary. It
// cleans up the processes and temporary files that tests leave behind. Flags must have the form
// -name=value.
//
// The environment variable OVERWEAVE_TIER selects what runs:
//
//	quick    the quick tier, except in packages that import Kubernetes, Docker or a browser
//	all      the quick tier of all packages, and then the tests that it skipped or ran at reduced size
//	unset    the tests that the flag -run selects
//
// Except for the quick tier, runtests first downloads the programs that tests need: guest kernels, a
// browser, firewalls and the tools of Open vSwitch. With -tags=docker it also gets Podman and two Docker engines, one
// of which it builds, and with -tags=kubernetes it gets Kubernetes. Without these tags it builds User Mode Linux.
// It keeps everything in the user's cache directory, installs nothing, and needs no root privileges. If the
// arguments name no package, it only downloads.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/kube"
)

func main() {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGPIPE}
	if !signal.Ignored(syscall.SIGHUP) { // it is ignored under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	ok := runTiers(ctx, os.Getenv(lab.TierVariable), os.Args[1:])
	stop()
	if !ok {
		os.Exit(1)
	}
}

// runTiers runs the tests of the selected tiers, and reports whether they passed.
func runTiers(ctx context.Context, tier string, args []string) (ok bool) {
	flags := slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return !isFlag(arg) })
	switch {
	case len(flags) == len(args):
		fetchTools(ctx, flags)
		return true
	case tier == "quick":
		return testSmallPackages(ctx, flags, slices.DeleteFunc(slices.Clone(args), isFlag))
	case tier != "all":
		fetchTools(ctx, flags)
		_, ok = goTest(ctx, tier, args)
		return ok
	}
	quick, quickOK := goTest(ctx, "quick", args)
	remainder := quick.remainder()
	if remainder == nil || ctx.Err() != nil {
		return quickOK
	}
	fmt.Println("\n== heavy tier")
	fetchTools(ctx, flags)
	_, ok = goTest(ctx, tier, append(flags, remainder...))
	if !quickOK {
		fmt.Println("FAILED: the quick tier, above")
	}
	return ok && quickOK
}

func isFlag(arg string) bool { return strings.HasPrefix(arg, "-") }

// testSmallPackages runs the quick tier of the packages that have no large imports.
func testSmallPackages(ctx context.Context, flags, patterns []string) (ok bool) {
	small, large, err := splitByImports(ctx, patterns)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return false
	}
	if len(large) > 0 {
		fmt.Printf("Left to `make test-all`: %s that need Kubernetes, Docker or a browser to compile.\n", count(len(large), "package"))
	}
	if len(small) == 0 {
		fmt.Fprintln(os.Stderr, "no package is left to test")
		return false
	}
	_, ok = goTest(ctx, "quick", slices.Concat(flags, small))
	return ok
}

// goTest runs go test in a tier, and prints its report.
func goTest(ctx context.Context, tier string, args []string) (r *report, ok bool) {
	_ = os.Setenv(lab.TierVariable, tier) // it fails only for an invalid name
	r = newReport(os.Stdout)
	code, err := run(ctx, r, "go", append([]string{"test", "-json"}, args...)...)
	r.summary()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	return r, err == nil && code == 0
}

// fetchTools downloads the programs that tests need. A failure is not fatal, because each test
// reports its missing programs.
func fetchTools(ctx context.Context, flags []string) {
	if err := fetch(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "tests that need another kernel or the tools of Open vSwitch may be skipped:", err)
	}
	withDocker := slices.Contains(flags, "-tags=docker")
	withKubernetes := slices.Contains(flags, "-tags=kubernetes")
	if !withDocker && !withKubernetes && !lab.GuestIsNamed() {
		if err := fetchUML(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "User Mode Linux was not built, so tests may fall back to qemu and take much longer:", err)
		}
	}
	if withDocker {
		if err := errors.Join(docker.Fetch(ctx, docker.Current), docker.Fetch(ctx, docker.Previous), docker.FetchCompose(ctx)); err != nil {
			fmt.Fprintln(os.Stderr, "tests that need Docker may be skipped:", err)
		}
		if _, err := docker.FetchPodman(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "tests that need Podman may be skipped:", err)
		}
	}
	if withKubernetes {
		if err := kube.Fetch(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "tests that need Kubernetes will fail:", err)
		}
	}
}
