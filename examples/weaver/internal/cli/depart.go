package cli

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/input"
)

func newRemovePeer() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rmpeer PEER...",
		Short: "Take over the addresses of hosts that were removed permanently; run it on one host only, and never for a host that may return",
		Args:  cobra.MinimumNArgs(1),
	}
	socket := addSocketFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		for _, peer := range args {
			if input.Trim(peer) == "" {
				return errors.New("want the name or the nickname of a peer")
			}
			answer, err := client.TakeOver(cmd.Context(), peer)
			if err != nil {
				return err
			}
			fmt.Fprint(cmd.OutOrStdout(), answer)
		}
		return nil
	}
	return cmd
}

func newLeave() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "leave",
		Short: "Transfer this host's addresses to other peers, before it is removed permanently; detach its containers first",
		Args:  cobra.NoArgs,
	}
	socket := addSocketFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		return client.Leave(cmd.Context())
	}
	return cmd
}
