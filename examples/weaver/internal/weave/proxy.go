package weave

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
)

// proxyAddress returns the address at which clients on this host reach the proxy for Docker's API. ok is false if there is none.
func (c *Command) proxyAddress(ctx context.Context) (address string, ok bool, err error) {
	text, err := c.Client.WeaveNet(ctx, http.MethodGet, "/proxyaddrs")
	if notFound(err) {
		return "", false, nil
	}
	if err != nil {
		return "", false, err
	}
	address, _, _ = strings.Cut(text, "\n")
	return reachableAddress(address, c.getenv("DOCKER_HOST")), address != "", nil
}

// reachableAddress replaces a wildcard in the proxy's address with the host of dockerHost.
func reachableAddress(address, dockerHost string) string {
	if !strings.Contains(dockerHost, "://") {
		dockerHost = "tcp://" + dockerHost
	}
	host := "127.0.0.1"
	if u, err := url.Parse(dockerHost); err == nil && u.Scheme == "tcp" && u.Hostname() != "" {
		host = u.Hostname()
	}
	for _, wildcard := range []string{"tcp://0.0.0.0:", "tcp://[::]:"} {
		if port, found := strings.CutPrefix(address, wildcard); found {
			return "tcp://" + net.JoinHostPort(host, port)
		}
	}
	return address
}

// environment prints the commands with which a shell uses the proxy.
func (c *Command) environment(ctx context.Context, args []string) error {
	current := c.getenv("DOCKER_HOST")
	if len(args) == 1 && args[0] == "--restore" {
		if _, set := c.lookupenv("ORIG_DOCKER_HOST"); !set {
			return failure{exitFailure, "Nothing to restore. ORIG_DOCKER_HOST is not set in this shell."}
		}
		fmt.Fprintf(c.Out, "DOCKER_HOST=%s\n", c.getenv("ORIG_DOCKER_HOST"))
		return nil
	}
	if len(args) > 0 {
		return errUsage
	}
	address, ok, err := c.proxyAddress(ctx)
	switch {
	case err != nil:
		c.explain(ctx, err) // the exit code is 0, so that "eval" goes on
	case ok && current == address:
		fmt.Fprintf(c.Out, "export DOCKER_HOST=%s \n", address)
	case ok:
		fmt.Fprintf(c.Out, "export DOCKER_HOST=%s ORIG_DOCKER_HOST=%s\n", address, current)
	}
	return nil
}

// config prints the option with which the command docker uses the proxy.
func (c *Command) config(ctx context.Context) error {
	address, ok, err := c.proxyAddress(ctx)
	if err != nil {
		return err
	}
	if !ok {
		return failure{code: exitFailure}
	}
	fmt.Fprintf(c.Out, "-H=%s\n", address)
	return nil
}
