// Command runtests runs `go test` with its arguments, shows progress, and prints a summary. It
// cleans up the processes and temporary files that tests leave behind. Flags must have the form
// -name=value.
//
// The environment variable OVERWEAVE_TIER selects what runs:
//
//	quick    the quick tier
//	all      the quick tier, and then the tests that it skipped or ran at reduced size
//	unset    the tests that the flag -run selects; each name in that flag must match a test
//
// The flag -only=small leaves out the packages that import Kubernetes, Docker or a browser, and -only=large
// leaves out all other packages.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/overweave/overweave/internal/lab"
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
	args, err := selectBySize(ctx, args)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return false
	}
	if tier != "all" {
		r, ok := goTest(ctx, tier, args)
		if missing := unmatched(args, r.ran); ok && len(missing) > 0 {
			fmt.Println("FAILED: no test matches", strings.Join(missing, " or "))
			return false
		}
		return ok
	}

	quick, quickOK := goTest(ctx, "quick", args)
	remainder := quick.remainder()
	if remainder == nil || ctx.Err() != nil {
		return quickOK
	}

	fmt.Println("\n== heavy tier")
	_, ok = goTest(ctx, tier, append(flagsOf(args), remainder...))
	if !quickOK {
		fmt.Println("FAILED: the quick tier, above")
	}
	return ok && quickOK
}

func isFlag(arg string) bool { return strings.HasPrefix(arg, "-") }

func flagsOf(args []string) []string {
	return slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return !isFlag(arg) })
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
