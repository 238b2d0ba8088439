package weave

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/container"
	"github.com/overweave/overweave/internal/kernel/device"
)

func (c *Command) dnsAdd(ctx context.Context, args []string) error {
	return c.changeNamesOf(ctx, args, c.AddNames)
}

func (c *Command) dnsRemove(ctx context.Context, args []string) error {
	return c.changeNamesOf(ctx, args, c.RemoveNames)
}

func (c *Command) changeNamesOf(ctx context.Context, args []string, change func(context.Context, Names) error) error {
	name := ""
	if len(args) > 2 && args[len(args)-2] == "-h" {
		name, args = args[len(args)-1], args[:len(args)-2]
	}
	n, err := ParseNames(args, name)
	if err != nil {
		return errUsage
	}
	if _, err := c.Client.WeaveNet(ctx, http.MethodGet, "/domain"); err != nil {
		return err
	}
	err = change(ctx, n)
	switch {
	case errors.Is(err, container.ErrUnknown):
		return failure{exitFailure, n.Container + " container is not present. Have you launched it?"}
	case errors.Is(err, ErrNotRunning):
		return failure{exitStopped, n.Container + " container is not running."}
	}
	return err
}

// ParseNames parses the arguments [IP...] [CONTAINER] of dns-add and dns-remove.
func ParseNames(args []string, name string) (n Names, err error) {
	n.Name = name
	for len(args) > 0 {
		addr, err := netip.ParseAddr(args[0])
		if err != nil {
			break
		}
		n.Addrs, args = append(n.Addrs, addr), args[1:]
	}
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		n.Container, args = args[0], args[1:]
	}
	if len(args) > 0 || n.Container == "" && (n.Name == "" || len(n.Addrs) == 0) {
		return n, errors.New("want addresses and a container, or addresses and a name")
	}
	return n, nil
}

func (c *Command) dnsLookup(ctx context.Context, args []string) error {
	if len(args) != 1 {
		return errUsage
	}
	server, err := c.Client.WeaveNet(ctx, http.MethodGet, "/dns-address-port")
	if err != nil {
		return err
	}
	domain, err := c.Client.WeaveNet(ctx, http.MethodGet, "/domain")
	if err != nil {
		return err
	}
	name := strings.TrimSuffix(args[0], ".")
	if !strings.Contains(name, ".") {
		name += "." + strings.TrimSuffix(domain, ".")
	}
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server) // an unspecified address leads to this host
	}}
	addrs, err := resolver.LookupNetIP(ctx, "ip4", name+".")
	var unknown *net.DNSError
	if errors.As(err, &unknown) && unknown.IsNotFound {
		return nil
	}
	for _, addr := range addrs {
		fmt.Fprintln(c.Out, addr.Unmap())
	}
	return err
}

// dnsArgs prints the options of "docker run" for a container that uses the daemon's name server. It
// ignores its arguments, because scripts written for Weave Net pass those of "docker run".
func (c *Command) dnsArgs(ctx context.Context, _ []string) error {
	server, err := c.Client.WeaveNet(ctx, http.MethodGet, "/dns-address")
	switch {
	case notFound(err):
		return nil
	case errors.Is(err, api.ErrNoDaemon):
		return failure{code: exitNoDaemon}
	case err != nil:
		return err
	}
	if addr, err := netip.ParseAddr(server); err == nil && addr.IsUnspecified() { // containers need one of this host
		if server, err = c.dockerBridge(); err != nil {
			return err
		}
	}
	domain, err := c.Client.WeaveNet(ctx, http.MethodGet, "/domain")
	if err == nil {
		fmt.Fprintf(c.Out, "--dns=%s --dns-search=%s", server, domain)
	}
	return err
}

// dockerBridge returns the address of this host on Docker's bridge.
func (c *Command) dockerBridge() (string, error) {
	name := cmp.Or(c.getenv("DOCKER_BRIDGE"), "docker0")
	addrs, err := device.Addresses(name)
	if err == nil && len(addrs) == 0 {
		err = errors.New("it has no address")
	}
	if err != nil {
		return "", fmt.Errorf("the Docker bridge %s: %w", name, err)
	}
	return addrs[0].Addr().String(), nil
}

func (c *Command) dockerBridgeIP(context.Context) error {
	addr, err := c.dockerBridge()
	fmt.Fprint(c.Out, addr)
	return err
}
