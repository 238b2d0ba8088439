package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// withClient completes a command that sends requests to the daemon. It adds --http-addr, and passes
// a client for that address to run.
func withClient(cmd *cobra.Command, run func(ctx context.Context, client *api.Client, args []string) error) *cobra.Command {
	socket := cmd.Flags().String("http-addr", api.DefaultSocket, "the daemon's control socket, as a path or host:port")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("http-addr") {
			*socket = socketOfService(cmd)
		}
		client, err := newClient(*socket)
		if err != nil {
			return err
		}

		return explainAbsence(cmd, run(cmd.Context(), client, args))
	}
	return cmd
}

// printLines prints each value on its own line.
func printLines[T any](cmd *cobra.Command, values ...T) {
	for _, v := range values {
		fmt.Fprintln(cmd.OutOrStdout(), v)
	}
}

// follow calls show with each line of a streamed response, until the user interrupts the command.
func follow(ctx context.Context, client *api.Client, path string, show func(line []byte) error) error {
	err := client.Stream(ctx, path, show)
	return ignoreInterrupt(ctx, cmp.Or(err, errors.New("the daemon stopped")))
}

// newClient returns a client for the daemon at the given address, the value of the flag.
func newClient(address string) (*api.Client, error) {
	address, err := api.ParseAddress(address)
	if err != nil {
		return nil, fmt.Errorf("--http-addr: %w", err)
	}
	client := api.NewClient(address)
	client.Waiting = func(reason string) { fmt.Fprintln(os.Stderr, "weaver: waiting for", escape.Line(reason)) }
	return client, nil
}
