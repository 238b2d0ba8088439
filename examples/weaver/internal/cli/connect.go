package cli

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/input"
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
	socket := addSocketFlag(cmd)
	replace := cmd.Flags().Bool("replace", false, "replace the list instead of adding to it")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(input.List(args...)) == 0 { // such as an unset variable, which must not replace all peers by none
			return errors.New("missing peer address; specify host or host:port")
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
		Short: "Stop reconnecting to peers",
		Long: `Remove peers from the list that the daemon connects to. Name them as you did for launch or connect.
Existing connections stay open.`,
		Example: "  weaver forget host4",
		Args:    cobra.MinimumNArgs(1),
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
