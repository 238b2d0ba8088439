package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/events"
)

func newWatch() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "watch",
		Short: "Print what happens in the network: hosts, links, containers, names, and dropped packets with the reason",
		Long:  "Print what happens in the network, until it is interrupted. The output is text on a terminal, and JSON lines elsewhere.",
		Args:  cobra.NoArgs,
	}
	socket := addSocketFlag(cmd)
	all := cmd.Flags().Bool("all", false, "begin with the events that the daemon remembers")
	asJSON := cmd.Flags().Bool("json", !isTerminal(os.Stdout), "print JSON lines")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		path := "/events"
		if *all {
			path += "?after=0"
		}
		err = client.Stream(cmd.Context(), path, func(line []byte) error {
			if *asJSON {
				_, err := cmd.OutOrStdout().Write(line)
				return err
			}
			var e events.Event
			if err := json.Unmarshal(line, &e); err != nil {
				return err
			}
			_, err := fmt.Fprintln(cmd.OutOrStdout(), e)
			return err
		})
		if err == nil && cmd.Context().Err() == nil {
			err = errors.New("the daemon has ended")
		}
		return ignoreInterrupt(cmd.Context(), err)
	}
	return cmd
}
