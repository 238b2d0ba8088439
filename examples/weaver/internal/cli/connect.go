package cli

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/format/input"
)

func newConnect() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "connect PEER...",
		Short: "Connect to more peers",
		Long: `Add peers, each host or host:port, to the list that the daemon connects to. The change survives a
restart with the same command line.`,
		Example: "  weaver connect host4 192.0.2.5:7000",
		Args:    cobra.MinimumNArgs(1),
	}
	replace := cmd.Flags().Bool("replace", false, "replace the list instead of adding to it")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		if len(input.List(args...)) == 0 { // such as an unset variable, which must not replace all peers by none
			return errors.New("missing peer address; specify host or host:port")
		}
		return client.Connect(ctx, *replace, args...)
	})
}

func newForget() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "forget PEER...",
		Short: "Stop reconnecting to peers",
		Long: `Remove peers from the list that the daemon connects to. Name them as you did for launch or connect.
Existing connections stay open.`,
		Example: "  weaver forget host4",
		Args:    cobra.MinimumNArgs(1),
	}
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		return client.Forget(ctx, args...)
	})
}
