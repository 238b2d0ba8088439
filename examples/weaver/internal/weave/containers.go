package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

func (c *Command) attach(ctx context.Context, args []string) error {
	addrs, rest := splitAddresses(args)
	given, rest, err := options{
		flags:  []string{"--without-dns", "--rewrite-hosts", "--no-multicast-route", "--router"},
		values: []string{"--add-host", "--allow-address"},
	}.parse(rest)
	if err != nil || len(rest) != 1 {
		return errUsage
	}

	allowed, err := input.AllowedAddresses(strings.Join(given["--allow-address"], ","))
	if err != nil {
		return fmt.Errorf("--allow-address: %w", err)
	}

	list, err := c.Attach(ctx, Attachment{
		Container: rest[0], Addresses: addrs, WithoutDNS: given["--without-dns"] != nil, RewriteHosts: given["--rewrite-hosts"] != nil,
		NoMulticastRoute: given["--no-multicast-route"] != nil, ExtraHosts: given["--add-host"],
		AllowAddresses: allowed, Router: given["--router"] != nil,
	})
	return c.printAddresses(list, inspected(rest[0], err))
}

func (c *Command) detach(ctx context.Context, args []string) error {
	addrs, rest := splitAddresses(args)
	if len(rest) != 1 {
		return errUsage
	}
	list, err := c.Detach(ctx, rest[0], addrs)
	return c.printAddresses(list, inspected(rest[0], err))
}

// inspected words errors about a container as Weave Net does.
func inspected(ref string, err error) error {
	switch {
	case errors.Is(err, container.ErrUnknown):
		return failure{exitFailure, fmt.Sprintf("unable to inspect container %s: No such container: %[1]s", ref)}
	case errors.Is(err, namespace.ErrOwn):
		return failure{exitFailure, "Container is running in the host network namespace, and therefore cannot be\n" +
			"connected to weave - perhaps the container was started with --net=host"}
	}
	return err
}

// printAddresses prints the result of a command, unless it has failed.
func (c *Command) printAddresses(list []netip.Prefix, err error) error {
	if err == nil {
		_, err = fmt.Fprintln(c.Out, line(list))
	}
	return err
}

func (c *Command) expose(ctx context.Context, args []string) error {
	addrs, rest := splitAddresses(args)
	given, rest, err := options{flags: []string{"--without-masquerade"}, values: []string{"-h"}}.parse(rest)
	if err != nil || len(rest) > 0 || len(given["-h"]) > 1 {
		return errUsage
	}

	// As in Weave Net, the host then routes for any machine.
	query := fmt.Sprint("route=true&skipNAT=", given["--without-masquerade"] != nil)
	list, err := c.addAddresses(ctx, addrs, cmp.Or(given["-h"]...), query)
	return c.printAddresses(list, err)
}

func (c *Command) hide(ctx context.Context, args []string) error {
	addrs, rest := splitAddresses(args)
	if len(rest) > 0 {
		return errUsage
	}
	list, err := c.Hide(ctx, addrs)
	return c.printAddresses(list, err)
}

func (c *Command) ps(ctx context.Context, args []string) error {
	text, err := c.List(ctx, args)
	if errors.Is(err, device.ErrNoDevice) {
		return failure{exitFailure, "Link not found"}
	}
	if err == nil && text == "" {
		text = "\n"
	}
	fmt.Fprint(c.Out, text)
	return err
}
