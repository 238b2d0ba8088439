package cli

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// addSocketFlag adds the flag for the address of the control socket.
func addSocketFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("http-addr", api.DefaultSocket, "the daemon's control socket, as a path or host:port")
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
