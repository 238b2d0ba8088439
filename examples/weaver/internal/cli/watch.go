package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/events"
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
	all := cmd.Flags().Bool("all", false, "start with the recent events that the daemon has stored")
	asJSON := cmd.Flags().Bool("json", false, "print JSON lines (default: when the output is not a terminal)")
	return withClient(cmd, func(ctx context.Context, client *api.Client, _ []string) error {
		if !cmd.Flags().Changed("json") {
			*asJSON = !isTerminal(os.Stdout)
		}
		path := "/events"
		if *all {
			path += "?after=0"
		}
		return follow(ctx, client, path, func(line []byte) error {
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
	})
}
