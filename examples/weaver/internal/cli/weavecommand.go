package cli

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/background"
	"github.com/overweave/overweave/examples/weaver/docker/wait"
	"github.com/overweave/overweave/examples/weaver/weave"
)

// runWeave runs the command of Weave Net, and returns its exit code.
func runWeave(ctx context.Context, stdout, stderr io.Writer) int {
	flags := newLaunch().Flags()
	supported := func(option string) bool {
		if option == "proxy" && wait.CheckStatic() != nil {
			return false // unless the user asks for it
		}
		return len(option) > 1 && flags.Lookup(option) != nil || len(option) == 1 && flags.ShorthandLookup(option) != nil
	}
	command, err := weave.New(version, finder(), supported)
	if err != nil {
		fmt.Fprintln(stderr, err)
		return 1
	}
	command.Out, command.Err, command.Warnings = stdout, stderr, stderr
	command.Retire = func(ctx context.Context, socket string) error { return retireDocker(ctx, command.Service, socket) }
	return command.Run(ctx, os.Args[1:])
}

// newSupervise returns the command that runs a daemon for "weave launch".
func newSupervise() *cobra.Command {
	cmd := &cobra.Command{Use: background.Command + " FOLDER", Hidden: true, Args: cobra.ExactArgs(1)}
	once := cmd.Flags().Bool("once", false, "do not restart the daemon")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *once {
			return background.RunJob(cmd.Context(), args[0])
		}
		return background.Supervise(cmd.Context(), args[0])
	}
	return cmd
}
