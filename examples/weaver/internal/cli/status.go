package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/mesh"
)

func newStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status [problems|connections|paths|peers|dns|services|ipam|targets]",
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
		forPerson := part == "" && !*details && isTerminal(os.Stdout)

		// The problems are formatted here, because they include the problems of the service, which the daemon does not know.
		// The services are formatted here too, because a daemon of release 0.9 lacks that part.
		if !*asJSON && !forPerson && part != "problems" && part != "services" {
			err := printStatusText(cmd, client, part)
			if err == nil && part == "connections" && (*details || isTerminal(os.Stdout)) {
				return printConnectionPaths(ctx, client, out)
			}
			return err
		}

		var report api.Report
		var err error
		switch {
		case *asJSON:
			report, err = client.Report(ctx)
		case forPerson:
			report, err = client.ReportOf(ctx, api.Query{Peers: true, Problems: true, Attachments: true})
		default:
			report, err = client.ReportOf(ctx, status.Parts[part].Query)
		}
		if err != nil {
			return err
		}
		if more := serviceProblems(cmd); len(more) > 0 {
			report.Problems = append(problems.Of(report), more...)
		}

		switch {
		case *asJSON:
			encoder := json.NewEncoder(out)
			encoder.SetIndent("", "  ")
			err = encoder.Encode(report)
		case forPerson:
			_, err = io.WriteString(escape.Raw(out), overview(report, painter(colourAllowed())))
		default:
			_, err = io.WriteString(out, status.Parts[part].Text(report))
		}
		return err
	})
}

// printStatusText prints a part of the status as the daemon formats it.
func printStatusText(cmd *cobra.Command, client *api.Client, part string) error {
	text, err := client.StatusText(cmd.Context(), part)
	if match := userinput.Closest(part, statusParts); errors.As(err, new(*api.Error)) && match != "" && match != part {
		return fmt.Errorf("%w; did you mean %q?", err, match)
	}
	if err != nil {
		return err
	}

	// Scripts rely on the layout of the text, so the service's problems go to standard error.
	if part == "" {
		for _, p := range serviceProblems(cmd) {
			fmt.Fprintf(cmd.ErrOrStderr(), "weaver: %s; %s\n", status.OneLine(p.Text), p.Remedy)
		}
	}

	_, err = io.WriteString(cmd.OutOrStdout(), text)
	if err == nil && strings.EqualFold(part, "ipam") && isTerminal(os.Stdout) {
		return printReplacedPeers(cmd.Context(), client, cmd.OutOrStdout())
	}
	return err
}

// printConnectionPaths adds the paths of the connected peers to the list of connections. The figures
// are not part of that list, because scripts parse its lines.
func printConnectionPaths(ctx context.Context, client *api.Client, out io.Writer) error {
	r, err := client.ReportOf(ctx, status.Parts["paths"].Query)
	if err != nil || len(r.Router.Connections) == 0 {
		return err
	}

	r.Router.Peers = slices.DeleteFunc(r.Router.Peers, func(p mesh.PeerStatus) bool {
		return !slices.ContainsFunc(r.Router.Connections, func(c mesh.ConnStatus) bool { return c.Name == p.Name })
	})
	_, err = io.WriteString(out, "\n"+status.Parts["paths"].Text(r))
	return err
}
