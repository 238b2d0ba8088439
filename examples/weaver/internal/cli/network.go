package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

func newNetwork() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "network",
		Short: "Manage isolated networks",
		Long: `Manage named networks. A named network exists on all hosts and has its own subnets and DNS names.
Its containers exchange no traffic with the containers of other networks.`,
		Example: `  weaver network create shop
  weaver attach --network shop --name db db
  weaver network list`,
	}
	cmd.AddCommand(
		newNetworkCreate(),
		newNetworkList(),
		networkCommand("remove NETWORK", "Remove a network without containers, by name or ID", cobra.ExactArgs(1),
			func(cmd *cobra.Command, client *api.Client, args []string) error {
				return client.RemoveNetwork(cmd.Context(), args[0])
			}, "rm"),
		networkCommand("expose NETWORK", "Join a network, and open this host's ports to it", cobra.ExactArgs(1),
			func(cmd *cobra.Command, client *api.Client, args []string) error {
				addrs, err := client.ExposeNetwork(cmd.Context(), args[0])
				printLines(cmd, addrs...)
				return err
			}),
		networkCommand("hide NETWORK", "Close this host's ports, and leave the network if possible", cobra.ExactArgs(1),
			func(cmd *cobra.Command, client *api.Client, args []string) error {
				return client.HideNetwork(cmd.Context(), args[0])
			}),
	)
	return cmd
}

// networkCommand returns a subcommand that talks to the daemon.
func networkCommand(use, short string, args cobra.PositionalArgs, run func(*cobra.Command, *api.Client, []string) error, aliases ...string) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: args, Aliases: aliases}
	return withClient(cmd, func(_ context.Context, client *api.Client, args []string) error { return run(cmd, client, args) })
}

// listedNetwork is an element of the output of "network list --json".
type listedNetwork struct {
	network.Network
	Attached  int  `json:"attached"`            // interfaces on this host
	Conflict  bool `json:"conflict"`            // another network has the same name or an overlapping subnet
	Duplicate bool `json:"duplicate,omitempty"` // it has yielded to such a network
	InDoubt   bool `json:"inDoubt,omitempty"`   // it may have been removed
}

func newNetworkList() *cobra.Command {
	var asJSON *bool
	cmd := networkCommand("list", "List the named networks", cobra.NoArgs, func(cmd *cobra.Command, client *api.Client, _ []string) error {
		report, err := client.ReportOf(cmd.Context(), api.Query{Networks: true, Problems: true, Attachments: true})
		if err != nil {
			return err
		}
		if *asJSON {
			return printJSON(cmd, listNetworks(report))
		}
		_, err = io.WriteString(cmd.OutOrStdout(), status.Networks(report))
		return err
	}, "ls")
	asJSON = addJSONFlag(cmd)
	return cmd
}

func listNetworks(report api.Report) (list []listedNetwork) {
	all := cmp.Or(report.Networks, new(network.Status))
	attached := status.Attached(report)
	for _, n := range all.Networks {
		listed := listedNetwork{Network: n, Duplicate: slices.Contains(all.Yielded, n), InDoubt: slices.Contains(all.Doubtful, n)}
		listed.Conflict = slices.ContainsFunc(all.Conflicts, func(pair [2]network.Network) bool { return slices.Contains(pair[:], n) })
		listed.Attached = attached[n.ID]
		list = append(list, listed)
	}
	return list
}

func newNetworkCreate() *cobra.Command {
	var subnets []string
	cmd := networkCommand("create NAME", "Create a network on all hosts, and print its subnets", cobra.ExactArgs(1),
		func(cmd *cobra.Command, client *api.Client, args []string) error {
			list, err := userinput.ParseList("subnet", subnets, userinput.AnySubnet)
			if err != nil {
				return err
			}
			v4, v6 := overlayip.Split(list)
			if len(v4) > 1 || len(v6) > 1 {
				return errors.New("--subnet: give at most one subnet of each IP family")
			}
			n, err := client.CreateNetwork(cmd.Context(), network.Network{Name: args[0], Subnet: cmp.Or(v4...), Subnet6: cmp.Or(v6...)})
			if err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), n.Subnet)
			if n.Subnet6.IsValid() {
				fmt.Fprintln(cmd.OutOrStdout(), n.Subnet6)
			}
			return nil
		})
	cmd.Flags().StringSliceVar(&subnets, "subnet", nil, "subnet of the network, one per IP family (default: an unused /24, and a /64 with IPv6)")
	return cmd
}
