package cli

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

func newStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status [connections|peers|dns|ipam|targets]",
		Short: "Show the state of the daemon",
		Args:  cobra.MaximumNArgs(1),
	}
	socket := addSocketFlag(cmd)
	asJSON := cmd.Flags().Bool("json", false, "print the whole report as JSON")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		if *asJSON {
			report, err := client.Report(cmd.Context())
			if err != nil {
				return err
			}
			out := json.NewEncoder(cmd.OutOrStdout())
			out.SetIndent("", "  ")
			return out.Encode(report)
		}
		text, err := client.StatusText(cmd.Context(), strings.Join(args, ""))
		if err != nil {
			return err
		}
		_, err = fmt.Fprint(cmd.OutOrStdout(), text)
		return err
	}
	return cmd
}
