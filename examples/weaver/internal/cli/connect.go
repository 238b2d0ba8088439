package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/input"
)

func newConnect() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "connect PEER...",
		Short: "Add peers to connect to (host or host:port); a restart with the same command line keeps them",
		Args:  cobra.MinimumNArgs(1),
	}
	socket := addSocketFlag(cmd)
	replace := cmd.Flags().Bool("replace", false, "replace the peers configured before")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(input.List(args...)) == 0 { // such as an unset variable, which must not replace all peers by none
			return errors.New("want the address of a peer: host or host:port")
		}
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		return client.Connect(cmd.Context(), *replace, args...)
	}
	return cmd
}

func newForget() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "forget PEER...",
		Short: "Stop connecting to peers, named as in connect or launch; existing connections stay open",
		Args:  cobra.MinimumNArgs(1),
	}
	socket := addSocketFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		return client.Forget(cmd.Context(), args...)
	}
	return cmd
}
