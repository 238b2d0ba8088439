package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
	"github.com/overweave/overweave/internal/base/backoff"
)

func newTop() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show traffic by link and container",
		Long: `Show this host's traffic by link, container and multicast group. On a terminal the display refreshes
continuously; otherwise one measurement is printed.`,
		Example: "  weaver top --interval 5s",
		Args:    cobra.NoArgs,
	}
	interval := cmd.Flags().Duration("interval", 2*time.Second, "time between measurements, at least 1s")
	asJSON := cmd.Flags().Bool("json", false, "print one measurement as JSON")
	return withClient(cmd, func(ctx context.Context, client *api.Client, _ []string) error {
		if *interval < time.Second {
			return fmt.Errorf("--interval %v: must be at least 1s", *interval)
		}
		if *asJSON {
			return top(ctx, client, cmd.OutOrStdout(), *interval, false, func(h topology.Host, out io.Writer) error {
				return json.NewEncoder(out).Encode(h)
			})
		}
		return top(ctx, client, cmd.OutOrStdout(), *interval, isTerminal(os.Stdout), topology.Host.WriteRates)
	})
}

// top prints the rates after each interval, on a terminal until ctx ends.
func top(ctx context.Context, client *api.Client, out io.Writer, interval time.Duration, terminal bool, write func(topology.Host, io.Writer) error) error {
	const clear = "\x1b[H\x1b[2J" // moves the cursor to the top and clears the screen
	for first := true; ; first = false {
		var h topology.Host
		if err := client.Call(ctx, http.MethodGet, "/host", nil, &h); err != nil {
			return ignoreInterrupt(ctx, err)
		}
		if !first { // the first answer has no rates yet
			if terminal {
				fmt.Fprint(escape.Raw(out), clear)
			}
			if err := write(h, out); err != nil || !terminal {
				return err
			}
		}
		if backoff.Sleep(ctx, interval) != nil {
			return nil
		}
	}
}

// ignoreInterrupt returns nil if the user has interrupted a command that runs until then.
func ignoreInterrupt(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
