package cli

import (
	"fmt"
	"io"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
)

func newRoute() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "route",
		Short: "Reach the networks behind a host",
		Long: `Make this host a gateway to a subnet, so that containers on all hosts reach that subnet. Add the same
route on a second host for failover. 0.0.0.0/0 and ::/0 make an exit gateway, which a container uses
if it is attached with --routes exit.`,
		Example: `  weaver route add 192.168.7.0/24
  weaver route add --network shop 0.0.0.0/0
  weaver route list`,
	}
	cmd.AddCommand(newRouteAdd(), newRouteList(), newRouteRemove(), newRouteRestrict(), newRouteUnrestrict())
	return cmd
}

func newRouteList() *cobra.Command {
	var asJSON *bool
	cmd := networkCommand("list", "List the routes of all hosts", cobra.NoArgs, func(cmd *cobra.Command, client *api.Client, _ []string) error {
		report, err := client.ReportOf(cmd.Context(), api.Query{Routes: true, Problems: !*asJSON})
		if err != nil {
			return err
		}
		if *asJSON {
			return printJSON(cmd, report.Routes)
		}
		_, err = io.WriteString(cmd.OutOrStdout(), status.Routes(report))
		return err
	}, "ls")
	asJSON = addJSONFlag(cmd)
	return cmd
}

func newRouteAdd() *cobra.Command {
	var r api.RouteRequest
	cmd := networkCommand("add SUBNET", "Make this host a gateway to a subnet", cobra.ExactArgs(1),
		func(cmd *cobra.Command, client *api.Client, args []string) (err error) {
			if r.Prefix, err = parseRoute(args[0]); err != nil {
				return err
			}
			offer, err := client.AddRoute(cmd.Context(), r)
			if offer.Problem != "" {
				fmt.Fprintln(cmd.ErrOrStderr(), "WARNING: route added, but this host cannot serve it yet:", escape.Line(offer.Problem))
			}
			return err
		})
	cmd.Flags().StringVar(&r.Network, "network", "", "give the route to this named network instead of the default network")
	cmd.Flags().BoolVar(&r.NoMasquerade, "no-masquerade", false, "preserve the containers' addresses; the subnet needs a route back via this host")
	cmd.Flags().BoolVar(&r.Inbound, "inbound", false, "with --no-masquerade, let machines in the subnet open connections to containers")
	return cmd
}

func newRouteRemove() *cobra.Command {
	var r api.RouteRequest
	cmd := networkCommand("remove SUBNET", "Stop being a gateway to a subnet", cobra.ExactArgs(1),
		func(cmd *cobra.Command, client *api.Client, args []string) (err error) {
			if r.Prefix, err = parseRoute(args[0]); err != nil {
				return err
			}
			return client.RemoveRoute(cmd.Context(), r)
		}, "rm", "del")
	cmd.Flags().StringVar(&r.Network, "network", "", "the named network that has the route")
	return cmd
}

func newRouteRestrict() *cobra.Command {
	cmd := networkCommand("restrict", "Stop this host from routing for other machines", cobra.NoArgs,
		func(cmd *cobra.Command, client *api.Client, _ []string) error { return client.Restrict(cmd.Context()) })
	cmd.Long = `Let this host forward only for its own containers, published ports and routes, as it does by default.
The choice is stored until "weaver route unrestrict". It takes precedence over --no-masquerade, and
ends the warning routing-refused.`
	cmd.Example = "  weaver route restrict"
	return cmd
}

func newRouteUnrestrict() *cobra.Command {
	var r api.RouteRequest
	cmd := networkCommand("unrestrict [EXIT-ROUTE]", "Let this host route for other machines", cobra.MaximumNArgs(1),
		func(cmd *cobra.Command, client *api.Client, args []string) (err error) {
			if len(args) > 0 {
				if r.Prefix, err = parseRoute(args[0]); err != nil {
					return err
				}
			}
			err = client.Unrestrict(cmd.Context(), r)
			if err != nil || len(args) > 0 {
				return err
			}
			return warnOfGateway(cmd, client)
		})
	cmd.Long = `Let this host route between the overlay and its other networks for anybody. Any machine that sends
packets via this host then reaches all containers of the default network, without a password, and the
containers of other hosts reach this host's LANs. The choice is stored until "weaver route restrict".
A gateway stays restricted while it has routes.

With 0.0.0.0/0 or ::/0, let that exit route lead to the subnets of other networks' removed routes
instead.`
	cmd.Example = `  weaver route unrestrict
  weaver route unrestrict --network shop 0.0.0.0/0`
	cmd.Flags().StringVar(&r.Network, "network", "", "the named network that has the exit route")
	return cmd
}

// warnOfGateway says which restrictions have outlasted "route unrestrict" because the host has routes.
func warnOfGateway(cmd *cobra.Command, client *api.Client) error {
	report, err := client.ReportOf(cmd.Context(), api.Query{})
	if err != nil || !report.Bridge.Firewall.Restricted {
		return err
	}

	effect := "the choice takes effect"
	if report.Bridge.Firewall.Inbound {
		effect = "it forwards for any container of other hosts"
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "WARNING: this host is a gateway, so %s only after its last route is removed; see `weaver route list`\n", effect)
	return nil
}

// parseRoute parses a subnet or a single address. It does not clear host bits, because a mistyped prefix
// length would open more of a network than intended.
func parseRoute(text string) (netip.Prefix, error) {
	if p, err := netip.ParsePrefix(input.Trim(text)); err == nil && p != p.Masked() {
		return p, fmt.Errorf("%s has host bits set; did you mean %s or %s?", p, p.Masked(), p.Addr())
	}
	return userinput.Network(text)
}
