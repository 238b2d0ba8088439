package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/netnsdns"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/examples/weaver/internal/weave"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func newAttach() *cobra.Command {
	var r api.AttachRequest
	cmd := &cobra.Command{
		Use:   "attach CONTAINER",
		Short: "Connect a container or a virtual machine to the network",
		Long: `Give a container an interface on the overlay network and print its addresses.

CONTAINER is the name or ID of a Docker container, or a network namespace given by its name, its
path or the ID of a process in it.

With --tap, create a TAP device for a virtual machine instead, and print the arguments for QEMU and
Firecracker. The guest gets its configuration by DHCP, including a resolver unless you pass --dns=false.`,
		Example: `  weaver attach --name web web
  weaver attach --network shop --name db --dns db
  weaver attach --network shop --name db --allow-from web:5432 --allow-to none db
  weaver attach --address 10.32.5.1/12 /run/netns/test
  weaver attach --tap --owner alice --network shop --name vm1 vm1`,
		Args: cobra.ExactArgs(1),
	}
	flags := &userinput.FlagSet{FlagSet: cmd.Flags()}
	userinput.Var(flags, &r.Subnet, "subnet", "", "subnet to allocate from (default: the daemon's default subnet)", userinput.AnySubnet)
	userinput.ListVar(flags, &r.Addresses, "address", "use this address, in CIDR notation (default: allocate one for each IP family)",
		func(s string) (netip.Prefix, error) { return userinput.AnyAddress(s, r.Subnet) })
	flags.StringSliceVar(&r.Names, "name", nil, "DNS name to register for the addresses")
	flags.BoolVar(&r.Resolver, "dns", false, "resolve container names under 'ip netns exec', by writing /etc/netns/NAME/resolv.conf; requires launch --expose or --network")
	flags.StringVar(&r.ID, "id", "", "ID of the attachment (default: derived from the namespace)")
	flags.StringVar(&r.Interface, "interface", device.DefaultInterface, "name of the interface in the namespace")
	flags.StringVar(&r.Network, "network", "", "join this named network instead of the default network; see weaver network")
	flags.StringVar(&r.Service, "service", "", "make the container a backend of this service, whose name has one virtual address for all backends")
	flags.StringVar(&r.Routes, "routes", "", "routes that the container gets: subnets, exit or none; see weaver route (default: as in launch --routes)")
	flags.BoolVar(&r.DefaultRoute, "default-route", false, "make the host the default gateway of the namespace; requires launch --expose or --network")
	flags.BoolVar(&r.NoMulticastRoute, "no-multicast-route", false, "do not add a multicast route")
	flags.BoolVar(&r.Keep, "keep", false, "keep the addresses, MAC address, names and lists until detach, also through reboots (default: true with --tap)")
	flags.BoolVar(&r.Movable, "movable", false, "like --keep, and let other hosts attach the workload by its ID")
	flags.BoolVar(&r.Resume, "resume", false, "fail instead of creating a workload; the ID must be running here, kept or movable")
	flags.BoolVar(&r.Force, "force", false, "take a movable workload from a host that is lost")
	addTAPFlags(flags, &r)
	flags.Bool("json", false, "print the attachment as a JSON object")
	addAccessFlags(flags, &r)
	addGuardFlags(flags, &r)
	return withClient(cmd, func(ctx context.Context, client *api.Client, args []string) error {
		if err := checkTAPFlags(cmd, r.TAP); err != nil {
			return err
		}
		if r.TAP {
			if err := flags.Read(); err != nil {
				return err
			}
			a, err := attachTAP(ctx, cmd, client, r, args[0])
			if err != nil {
				return err
			}
			return printAttachment(ctx, cmd, client, r, a)
		}
		c, missing := lookUpContainer(ctx, args[0])
		r.NetNS = absolute(args[0])
		if c.NetNS != "" {
			r.NetNS, r.AllowFrom, r.AllowTo = c.NetNS, c.AllowFrom, c.AllowTo
			r.StoredLists = c.StoredLists
			if name := c.FQDN(); len(r.Names) == 0 && name != "" {
				// A host name in another domain has other purposes, and the daemon would warn about it.
				if _, err := fullName(ctx, weave.Host{Client: client}, name); !errors.Is(err, errOtherDomain) {
					r.Names = []string{name}
				}
			}
		}
		if err := cmp.Or(c.InvalidRules, flags.Read()); err != nil {
			return err
		}
		netns := netnsName(r.NetNS)
		if r.Resolver && netns == "" {
			return cmp.Or(missing, fmt.Errorf("--dns: %s is not a namespace of 'ip netns'; give a Docker container its name server with 'docker run --dns'", args[0]))
		}
		if r.Resolver {
			if err := etc.Check(netns); err != nil {
				return fmt.Errorf("--dns: %w", err)
			}
		}
		first := withContainerID(r, c.ID)
		if !cmd.Flags().Changed("interface") {
			first.Interface = "" // a kept workload has its own default
		}
		a, err := client.Attach(ctx, first)
		// An interface belongs to one network, so each further network gets the next interface. A forgotten
		// --network must not connect an isolated container to the default network.
		for i := 1; i <= maxInterfaces && errors.Is(err, api.ErrOtherNetwork) && !cmd.Flags().Changed("interface") && r.ID == "" && r.Network != ""; i++ {
			r.Interface = fmt.Sprint(device.DefaultInterface, i)
			a, err = client.Attach(ctx, withContainerID(r, c.ID))
		}
		if refused := new(api.Error); missing != nil && errors.As(err, &refused) {
			return missing // the daemon knows only that it is no network namespace
		}
		if err != nil {
			return err
		}
		if err := printAttachment(ctx, cmd, client, r, a); err != nil || !r.Resolver {
			return err
		}
		return configureDNS(netns, a)
	})
}

// printAttachment prints the result of a request, and warns about doubtful rules and the names that were not registered.
func printAttachment(ctx context.Context, cmd *cobra.Command, client *api.Client, r api.AttachRequest, a api.Attachment) error {
	for _, warning := range a.Warnings {
		fmt.Fprintln(cmd.ErrOrStderr(), "WARNING:", escape.Line(warning))
	}
	if cmd.Flags().Changed("name") {
		for _, name := range r.Names { // the daemon ignores names outside its domain
			if _, err := fullName(ctx, weave.Host{Client: client}, name); err != nil {
				fmt.Fprintln(cmd.ErrOrStderr(), "WARNING: name not registered:", escape.Line(err.Error()))
			}
		}
	}
	switch asJSON, _ := cmd.Flags().GetBool("json"); {
	case asJSON:
		return json.NewEncoder(cmd.OutOrStdout()).Encode(a)
	case a.TAP:
		printTAP(cmd.OutOrStdout(), a)
	default:
		printLines(cmd, a.Addresses...)
	}
	return nil
}

const etc netnsdns.Etc = "/etc"

// netnsName returns the name that "ip netns" has for a namespace, or "".
func netnsName(ref string) string {
	path, _ := namespace.Resolve(ref) // empty if ref is no namespace
	return netnsdns.Name(path)
}

// configureDNS carries out --dns for a namespace that has been attached.
func configureDNS(netns string, a api.Attachment) error {
	if !a.Resolver.IsValid() {
		return errors.New("--dns: the container is attached, but cannot reach a name server on port 53 of this host; run 'weaver expose' and attach it again")
	}
	if err := etc.Write(netns, a); err != nil {
		return fmt.Errorf("--dns: the container is attached, but its name server is not set: %w", err)
	}
	return nil
}

// maxInterfaces limits the interfaces that attach tries.
const maxInterfaces = 32

// withContainerID derives the ID of a request from the ID of a Docker container, unless either is not needed.
func withContainerID(r api.AttachRequest, container string) api.AttachRequest {
	if container != "" && r.Interface != device.DefaultInterface {
		container += "/" + r.Interface
	}
	r.ID = cmp.Or(r.ID, container)
	return r
}
