package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
	"github.com/overweave/overweave/internal/format/input"
)

// withHost is like withClient for a command that works on this host and its containers.
func withHost(cmd *cobra.Command, run func(ctx context.Context, h weave.Host, args []string) error) *cobra.Command {
	bridge := cmd.Flags().String("weave-bridge", "weave", "name of the host's bridge")
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		client.Strict = true
		return run(ctx, weave.Host{Client: client, Bridge: *bridge, Containers: finder{client}, Warnings: cmd.ErrOrStderr()}, args)
	})
}

func newExpose() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "expose [ADDRESS...]",
		Short: "Give this host an address on the network",
		Long: `Give this host addresses on the overlay network and print them. By default one address of each
IP family is allocated. The host keeps its addresses until you run "weaver hide".

Each ADDRESS is an address in CIDR notation, net:SUBNET for an address allocated from that subnet,
or net:default.`,
		Example: `  weaver expose
  weaver expose --name gateway 10.32.0.254/12`,
	}
	name := cmd.Flags().String("name", "", "DNS name to register for the addresses")
	noMasquerade := cmd.Flags().Bool("no-masquerade", false, "do not masquerade traffic between the subnet and other networks")
	return printsAddresses(cmd, func(ctx context.Context, h weave.Host, args []string) ([]netip.Prefix, error) {
		full, err := fullName(ctx, h, *name)
		if err != nil {
			return nil, err
		}
		return h.Expose(ctx, args, full, !*noMasquerade)
	})
}

func newHide() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "hide [ADDRESS...]",
		Short: "Remove this host's address from the network",
		Long: `Remove addresses that "weaver expose" has added, by default the allocated ones.

Each ADDRESS is an address in CIDR notation, net:SUBNET for an address allocated from that subnet,
or net:default.`,
		Example: "  weaver hide",
	}
	return printsAddresses(cmd, func(ctx context.Context, h weave.Host, args []string) ([]netip.Prefix, error) {
		return h.Hide(ctx, args)
	})
}

// printsAddresses completes a command that prints the addresses it has changed.
func printsAddresses(cmd *cobra.Command, run func(context.Context, weave.Host, []string) ([]netip.Prefix, error)) *cobra.Command {
	return withHost(cmd, func(ctx context.Context, h weave.Host, args []string) error {
		args, err := weave.ParseAddresses(input.List(args...))
		if err != nil {
			return err
		}
		list, err := run(ctx, h, args)
		printLines(cmd, list...)
		return err
	})
}

var errOtherDomain = errors.New("not in the domain")

// fullName adds the domain of containers to a name without a domain. It fails for names that the daemon would ignore.
func fullName(ctx context.Context, h weave.Host, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	name, err := input.HostName(name)
	if err != nil {
		return "", fmt.Errorf("--name: %w", err)
	}
	domain, err := h.Client.WeaveNet(ctx, http.MethodGet, "/domain")
	if refused := new(api.Error); errors.As(err, &refused) {
		return "", errors.New("--name: the daemon runs with --no-dns")
	}
	if err != nil {
		return "", err
	}
	if name = strings.TrimSuffix(name, "."); !strings.Contains(name, ".") {
		name += "." + strings.TrimSuffix(domain, ".")
	}
	if !strings.HasSuffix(strings.ToLower(name)+".", "."+domain) {
		return "", fmt.Errorf("--name: %s is %w %s; use a name without dots, or %s.%s", name, errOtherDomain, domain, name, strings.TrimSuffix(domain, "."))
	}
	return name, nil
}

// addressLike matches an argument that was meant as an IPv4 address rather than as a container.
var addressLike = regexp.MustCompile(`^\d+(\.\d+){2,}(/\d+)?$`)

// newNameCommand returns the command dns-add or dns-remove.
func newNameCommand(remove bool) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "dns-add [ADDRESS...] [CONTAINER]",
		Short: "Register a DNS name",
		Long:  "Register a DNS name for a container, or for addresses that belong to no container.\n\n" + containerHelp,
		Example: `  weaver dns-add web --name shop
  weaver dns-add 192.0.2.7 --name printer`,
	}
	if remove {
		cmd.Use, cmd.Short = "dns-remove [ADDRESS...] [CONTAINER]", "Remove DNS names"
		cmd.Long = "Remove DNS names from a container, or from addresses that belong to no container.\n\n" + containerHelp
		cmd.Example = "  weaver dns-remove web --name shop"
	}
	name := cmd.Flags().String("name", "", "DNS name (default: the container's host name for dns-add, all names for dns-remove)")
	return withHost(cmd, func(ctx context.Context, h weave.Host, args []string) error {
		for _, arg := range args {
			if _, err := netip.ParseAddr(arg); err != nil && addressLike.MatchString(arg) {
				return fmt.Errorf("invalid IP address %q: want an address without a prefix length, such as 10.32.0.7", arg)
			}
		}
		full, err := fullName(ctx, h, *name)
		if err != nil {
			return err
		}
		n, err := weave.ParseNames(args, full)
		if err != nil {
			return fmt.Errorf("%w; see weaver %s --help", err, cmd.Name())
		}
		if remove {
			return h.RemoveNames(ctx, n)
		}
		return h.AddNames(ctx, n)
	})
}

func newPrime() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "prime",
		Short:   "Wait until addresses can be allocated",
		Long:    "Create the address ring if the cluster has none yet, and wait until addresses can be allocated.",
		Example: "  weaver prime",
		Args:    cobra.NoArgs,
	}
	return withHost(cmd, func(ctx context.Context, h weave.Host, _ []string) error {
		return h.Prime(ctx)
	})
}
