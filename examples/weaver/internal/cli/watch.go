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
		Short: "Print network events as they happen",
		Long: `Print events until interrupted: changes to hosts, links, containers and DNS names, problems, and
dropped packets with the reason. The output is text on a terminal and JSON lines otherwise.`,
		Example: `  weaver watch --all
  weaver watch | jq 'select(.bad)'`,
		Args: cobra.NoArgs,
	}
	socket := addSocketFlag(cmd)
	all := cmd.Flags().Bool("all", false, "start with the recent events that the daemon has stored")
	asJSON := cmd.Flags().Bool("json", false, "print JSON lines (default: when the output is not a terminal)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		if !cmd.Flags().Changed("json") {
			*asJSON = !isTerminal(os.Stdout)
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
			err = errors.New("the daemon stopped")
		}
		return ignoreInterrupt(cmd.Context(), err)
	}
	return cmd
}
