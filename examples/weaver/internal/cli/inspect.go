package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/inspect"
)

func newInspect() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "inspect CONTAINER",
		Short: "Show what the network knows about a container",
		Long: `Show a container's interfaces, addresses, names, services, routes, network policies, entries in
the kernel's data path, and counters. The container must be on this host.

` + containerHelp,
		Example: `  weaver inspect db
  weaver inspect --json shop/db-0`,
		Args: cobra.ExactArgs(1),
	}
	asJSON := cmd.Flags().Bool("json", false, "print the result as JSON")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		request := inspect.Request{Container: containerRef(ctx, args[0])}
		var result inspect.Result
		err := client.Call(ctx, http.MethodPost, "/inspect", request, &result)
		switch {
		case err != nil:
			return err
		case *asJSON:
			return json.NewEncoder(cmd.OutOrStdout()).Encode(result)
		}
		_, err = fmt.Fprint(cmd.OutOrStdout(), result)
		return err
	})
}
