package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/format/input"
)

func newRemovePeer() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rmpeer PEER...",
		Short: "Take over the addresses of a dead host",
		Long: `Take over the address ranges of hosts that are permanently gone. Each PEER is a name or a nickname.
The nickname of a laptop stands for all of its peers. A removed host no longer holds up a password rotation, so
you can also remove an offline host that has no addresses.

If most voters were lost at once (the problem majority-lost), remove all missing hosts, by name or with
--unreachable. Only then do the remaining hosts take over the votes, and reclaim addresses again.

Run this command on one host only, and never for a host that may come back with its workloads.`,
		Example: "  weaver rmpeer host3\n  weaver rmpeer --unreachable",
	}
	unreachable := cmd.Flags().Bool("unreachable", false, "remove all peers that this host cannot reach; never use it during a partition")
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if *unreachable {
			return nil
		}
		return cobra.MinimumNArgs(1)(cmd, args)
	}
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		if *unreachable && len(args) > 0 {
			return errors.New("specify either peers or --unreachable")
		}
		if *unreachable {
			var addresses uint64
			if err := client.Call(ctx, http.MethodDelete, "/unreachable-peers", nil, &addresses); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%d IPs taken over from unreachable peers\n", addresses)
		}
		for _, peer := range args {
			if input.Trim(peer) == "" {
				return errors.New("missing peer; specify its name or nickname")
			}
			answer, err := client.TakeOver(ctx, peer)
			if err != nil {
				return err
			}
			fmt.Fprint(cmd.OutOrStdout(), answer)
		}
		return nil
	})
}

func newLeave() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Hand this host's addresses over to its peers",
		Long: `Transfer this host's address ranges to other peers before you remove the host for good. Detach its
containers first.`,
		Example: "  weaver leave && weaver uninstall",
		Args:    cobra.NoArgs,
	}
	return withClient(cmd, func(ctx context.Context, client *api.Client, _ []string) error {
		return client.Leave(ctx)
	})
}
