// Command quickdemo is the program behind "make demo". It does the same as "weaver demo" without flags,
// but compiles much faster, because its daemons consist only of the core. It must not import a feature
// or package cli, which would bring in the clients of Kubernetes and Docker.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/lab"
)

func main() {
	core.ShareCPUs()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	code, err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		code = 1
	}
	os.Exit(code)
}

func run(ctx context.Context, args []string) (exitCode int, err error) {
	if len(args) > 0 && args[0] == "launch" {
		return 0, runDaemon(ctx, args[1:])
	}
	if len(args) > 0 {
		return 0, errors.New(`unexpected arguments; for flags, use "go run ./examples/weaver demo"`)
	}
	exitCode, done, err := lab.Reexec()
	if done || err != nil {
		return exitCode, err
	}
	return 0, runDemo(ctx)
}

// runDemo measures two hosts, which run this program as their daemon.
func runDemo(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	report, err := demo.Run(ctx, demo.Config{Hosts: 2, Password: rand.Text(), Stream: time.Second, Daemon: self, Progress: os.Stderr})
	if err != nil {
		return err
	}
	fmt.Println()
	report.WriteTable(os.Stdout)
	fmt.Println("\nThe full daemon has flags for the demo, such as --ui and --password: go run ./examples/weaver demo --help")
	return nil
}

// runDaemon runs the daemon of one host, with the arguments that package demo passes to "weaver launch".
func runDaemon(ctx context.Context, args []string) error {
	var c core.Config
	flags := &userinput.FlagSet{FlagSet: pflag.NewFlagSet("launch", pflag.ContinueOnError)}
	c.AddFlags(flags)
	flags.String("import", "", "ignored, because the core never imports Weave Net's data")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if err := flags.Read(); err != nil {
		return err
	}
	c.Peers = flags.Args()
	c, err := c.WithDefaults()
	if err != nil {
		return err
	}
	return core.Run(ctx, c)
}
