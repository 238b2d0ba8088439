package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/internal/format/input"
)

func newFlows() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "flows [NAME]",
		Short: "Show the connections between containers",
		Long: `Show the open and recent connections of all hosts that run with --flow-records. NAME selects the
connections from or to a container, pod, workload, Compose service, Service, address or CIDR. A name
may start with its namespace or Compose project and a slash.

` + containerHelp,
		Example: `  weaver flows
  weaver flows --from shop/web --port 5432
  weaver flows --denied --follow
  weaver flows --json db | jq .sent.bytes`,
		Args: cobra.MaximumNArgs(1),
	}
	flags := cmd.Flags()
	flags.String("from", "", "only connections from this NAME")
	flags.String("to", "", "only connections to this NAME")
	flags.StringP("namespace", "n", "", "only connections from or to this Kubernetes namespace")
	flags.String("host", "", "only connections from or to this host, by its nickname")
	flags.String("port", "", "only connections to this port")
	flags.String("protocol", "", "only this protocol: tcp, udp, sctp, icmp, icmpv6 or a number")
	flags.Bool("denied", false, "only connections that a network policy or an access rule denied")
	flags.String("since", "", "only connections with packets in this period, such as 5m")
	flags.Int("limit", flows.DefaultLimit, fmt.Sprintf("show this many of the newest connections, at most %d", flows.MaxLimit))
	following := flags.BoolP("follow", "f", false, "keep printing connections when they start and when they end")
	asJSON := flags.Bool("json", false, "print one JSON object per line")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		query, err := flowQuery(cmd, "with", args, "from", "to", "namespace", "host", "port", "protocol", "denied", "since", "limit")
		if err != nil {
			return err
		}
		for _, end := range []string{"from", "to", "with"} {
			if query.Has(end) {
				query.Set(end, absoluteIfFile(query.Get(end)))
			}
		}
		var table flows.Table
		show := func(r flows.Result) error {
			if *asJSON {
				return writeLines(cmd.OutOrStdout(), r.Records)
			}
			return table.Write(cmd.OutOrStdout(), r.Records)
		}
		if *following {
			return followFlows(cmd, client, query, show)
		}
		result, err := getFlows(cmd, client, flows.RecordsPath, query)
		if err == nil && len(result.Records) == 0 && !*asJSON {
			fmt.Fprintln(cmd.ErrOrStderr(), "weaver: no matching connections were recorded")
		}
		return errors.Join(err, show(result))
	})
}

// flowQuery converts the named flags, and an optional argument, to the parameters of a request.
func flowQuery(cmd *cobra.Command, parameter string, args []string, flags ...string) (url.Values, error) {
	query := url.Values{}
	for _, name := range flags {
		if cmd.Flags().Changed(name) {
			query.Set(name, cmd.Flag(name).Value.String())
		}
	}
	if _, err := flows.ParseFilter(query); err != nil {
		return nil, fmt.Errorf("--%w", err)
	}
	for _, arg := range args {
		query.Set(parameter, arg)
		if _, err := flows.ParseFilter(query); err != nil {
			return nil, fmt.Errorf("argument %q: %w", arg, errors.Unwrap(err))
		}
	}
	return query, nil
}

// getFlows sends a request, and prints the result's warnings.
func getFlows(cmd *cobra.Command, client *api.Client, path string, query url.Values) (r flows.Result, err error) {
	err = client.Call(cmd.Context(), http.MethodGet, path+"?"+query.Encode(), nil, &r)
	printWarnings(cmd, r.Warnings)
	return r, err
}

func followFlows(cmd *cobra.Command, client *api.Client, query url.Values, show func(flows.Result) error) error {
	err := follow(cmd.Context(), client, flows.FollowPath+"?"+query.Encode(), func(line []byte) error {
		var r flows.Result
		if err := json.Unmarshal(line, &r); err != nil {
			return err
		}
		printWarnings(cmd, r.Warnings)
		return show(r)
	})
	return err
}

func printWarnings(cmd *cobra.Command, warnings []string) {
	for _, text := range warnings {
		fmt.Fprintln(cmd.ErrOrStderr(), "weaver: warning:", escape.Line(text))
	}
}

func writeLines[T any](out io.Writer, list []T) error {
	encoder := json.NewEncoder(out)
	for _, v := range list {
		if err := encoder.Encode(v); err != nil {
			return err
		}
	}
	return nil
}

func newPolicyStats() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "stats [NAMESPACE]",
		Short: "Show how much traffic each rule has allowed or denied",
		Long: `Show the connections, packets and bytes of each network policy rule, summed over all hosts that run
with --flow-records. Each host counts from the start of its daemon.`,
		Example: "  weaver policy stats shop",
		Args:    cobra.MaximumNArgs(1),
	}
	asJSON := cmd.Flags().Bool("json", false, "print one JSON object per line")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		query, err := flowQuery(cmd, "namespace", args)
		if err != nil {
			return err
		}
		switch result, err := getFlows(cmd, client, flows.RulesPath, query); {
		case err != nil:
			return err
		case *asJSON:
			return writeLines(cmd.OutOrStdout(), result.Rules)
		case len(result.Rules) == 0:
			_, err = fmt.Fprintln(cmd.ErrOrStderr(), "weaver: no matching network policies are enforced")
			return err
		default:
			return flows.WriteRules(cmd.OutOrStdout(), result.Rules)
		}
	})
}

func newPolicySuggest() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "suggest NAMESPACE",
		Short: "Print policies that allow only the observed traffic",
		Long: `Print NetworkPolicies that isolate all pods of a namespace and allow the traffic that the hosts have
recorded since their daemons started. Review them before you apply them: they deny any traffic that
has not occurred yet.`,
		Example: `  weaver policy suggest shop > policies.yaml
  kubectl apply -f policies.yaml`,
		Args: cobra.ExactArgs(1),
	}
	cmd.Flags().String("since", "", "use only the traffic in this period, such as 24h")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		query, err := flowQuery(cmd, "namespace", args, "since")
		if err != nil {
			return err
		}
		result, err := getFlows(cmd, client, flows.EdgesPath, query)
		if err != nil {
			return err
		}
		namespace := strings.ToLower(input.Trim(args[0]))
		policies, warnings, err := flows.Suggest(namespace, result.Edges)
		if printWarnings(cmd, warnings); err != nil {
			return err
		}
		if len(policies) == 0 {
			return fmt.Errorf("no traffic that needs a rule was recorded in namespace %q", namespace)
		}
		// The warnings stay with the policies when these are saved for review.
		for _, text := range append(result.Warnings, warnings...) {
			fmt.Fprintln(cmd.OutOrStdout(), "# Warning:", escape.Line(text))
		}
		_, err = cmd.OutOrStdout().Write(policies)
		return err
	})
}
