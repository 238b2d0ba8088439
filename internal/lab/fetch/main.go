// Command fetch puts the named tools of package toolbox into the user's cache. `make tools` runs it.
//
// A tool that cannot be fetched is only reported, because the tests that need it skip themselves. With
// OVERWEAVE_REQUIRE_LAB=1 those tests would fail, so the command fails too.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := fetch(ctx, os.Args[1:], os.Getenv("OVERWEAVE_REQUIRE_LAB") == "1")
	stop()

	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func fetch(ctx context.Context, names []string, required bool) error {
	for _, name := range names {
		tool, err := toolbox.Named(name)
		if err != nil {
			return err
		}

		err = tool.Fetch(ctx)
		if err == nil {
			continue
		}
		if required || ctx.Err() != nil {
			return err
		}
		fmt.Fprintln(os.Stderr, "some tests will be skipped:", err)
	}
	return nil
}
