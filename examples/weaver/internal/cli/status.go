package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/status"
)

func newStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status [problems|connections|paths|peers|dns|ipam|targets]",
		Short: "Show the health of this host and its peers",
		Long: `Show the health of this host and its peers.

On a terminal, status prints one line of health and a table of peers, in colour unless NO_COLOR is
set. With --details, or when the output is not a terminal, it prints the full status in a layout
that scripts can rely on. An argument selects one part of the status.`,
		Example: `  weaver status
  weaver status problems
  weaver status connections
  weaver status paths
  weaver status --json`,
		Args: cobra.MaximumNArgs(1),
	}
	asJSON := cmd.Flags().Bool("json", false, "print the whole report as JSON")
	details := cmd.Flags().Bool("details", false, "print the full status even on a terminal")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		out, part := cmd.OutOrStdout(), strings.Join(args, "")
		if *asJSON || part == "" && !*details && isTerminal(os.Stdout) {
			report, err := client.Report(ctx)
			if err != nil {
				return err
			}
			if !*asJSON {
				_, err = io.WriteString(escape.Raw(out), overview(report, painter(colourAllowed())))
				return err
			}
			encoder := json.NewEncoder(out)
			encoder.SetIndent("", "  ")
			return encoder.Encode(report)
		}
		if part == "problems" { // formatted here, because a daemon of release 0.5 does not have this part
			report, err := client.Report(ctx)
			if err == nil {
				_, err = io.WriteString(out, status.Parts[part](report))
			}
			return err
		}
		text, err := client.StatusText(ctx, part)
		if match := userinput.Closest(part, statusParts); errors.As(err, new(*api.Error)) && match != "" && match != part {
			return fmt.Errorf("%w; did you mean %q?", err, match)
		}
		if err != nil {
			return err
		}
		_, err = io.WriteString(out, text)
		return err
	})
}
