// Command runtests runs `go test` with its arguments, shows progress, and prints a summary. It
// cleans up the processes and temporary files that tests leave behind. Flags other than -run and
// -part must have the form -name=value.
//
// The environment variable OVERWEAVE_TIER selects what runs:
//
//	quick    the quick tier, with its temporary files in /dev/shm if TMPDIR is not set
//	all      the quick tier, and then the tests that it skipped or ran at reduced size
//	unset    the tests that the flag -run or -part selects, at full size
//
// In every tier, each name in the flag -run must match a test that passes. A skipped test does not count.
// The flag -part=NUMBER/TOTAL divides the test files into TOTAL parts, and selects the part NUMBER modulo TOTAL.
//
// The flag -only=small leaves out the packages that import Kubernetes, Docker or a browser, and -only=large
// leaves out all other packages.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/overweave/overweave/internal/lab"
)

// quickSpace is the free space that the quick tier needs for temporary files, with a wide margin.
const quickSpace = 2 << 30

func main() {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGPIPE}
	if !signal.Ignored(syscall.SIGHUP) { // it is ignored under nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	ok := runSelected(ctx, os.Getenv(lab.TierVariable), os.Args[1:])
	stop()
	if !ok {
		os.Exit(1)
	}
}

// runSelected runs the tests that the tier and the flags select, and reports whether they passed.
func runSelected(ctx context.Context, tier string, args []string) (ok bool) {
	named, args := cutFlag(args, "run")
	share, args := cutFlag(args, "part")
	if named != "" && share != "" {
		fmt.Fprintln(os.Stderr, "the flags -run and -part exclude each other")
		return false
	}

	args, err := selectBySize(ctx, args)
	if err == nil && share != "" {
		args, err = selectPart(ctx, share, args)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return false
	}

	// On a disk, simulated hosts spend much of their time in fsync.
	if tier == "quick" && os.Getenv("TMPDIR") == "" {
		_ = os.Setenv("TMPDIR", lab.RoomyTemp(quickSpace)) // it fails only for an invalid name
	}

	switch {
	case named != "":
		return runNamed(ctx, tier, named, args)
	case tier == "all" && share == "":
		return runBothTiers(ctx, args)
	}
	_, ok = goTest(ctx, tier, args)
	return ok
}

// runNamed runs the tests that match a pattern. It fails unless each name in the pattern has passed.
func runNamed(ctx context.Context, tier, pattern string, args []string) (ok bool) {
	r, ok := goTest(ctx, tier, append([]string{"-run=" + pattern}, args...))
	if !ok {
		return false
	}

	missing := r.outcomes.unmatched(pattern)
	for _, name := range missing {
		fmt.Println("FAILED:", name, "was skipped, or matches no test")
	}
	return len(missing) == 0
}

// runBothTiers runs the quick tier, and then the tests that it has left out.
func runBothTiers(ctx context.Context, args []string) (ok bool) {
	quick, quickOK := goTest(ctx, "quick", args)
	remainder := quick.remainder()
	if remainder == nil || ctx.Err() != nil {
		return quickOK
	}

	fmt.Println("\n== heavy tier")
	_, ok = goTest(ctx, "all", append(flagsOf(args), remainder...))
	if !quickOK {
		fmt.Println("FAILED: the quick tier, above")
	}
	return ok && quickOK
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
