package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/internal/format/input"
)

const forwardSyntax = "[[LOCAL-ADDRESS:]LOCAL-PORT:]HOST:PORT"

func newForward() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "forward " + forwardSyntax + "...",
		Short: "Forward local TCP ports to containers",
		Example: `  weaver-station forward --peer host1 --password-file FILE 5432:db.shop:5432
  weaver-station forward --peer host1 --password-file FILE 8080:web:80 cache:6379`,
	}
	flags := addJoinFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return runForward(cmd.Context(), flags, input.List(args...), cmd.OutOrStdout())
	}
	return cmd
}

func runForward(ctx context.Context, flags *joinFlags, args []string, out io.Writer) (err error) {
	if len(args) == 0 {
		return errors.New("name a port to forward, such as 5432:db.shop:5432")
	}
	forwards, sockets := make([]forward, len(args)), make([]listeners, len(args))
	for i, arg := range args {
		if forwards[i], err = parseForward(arg); err != nil {
			return err
		}
		if sockets[i], err = listenLocally(forwards[i].local, flags.logger()); err != nil {
			return fmt.Errorf("forward %s: %w; choose another local port or address", arg, err)
		}
		defer sockets[i].close()
	}
	c, err := flags.join(ctx)
	if err != nil {
		return err
	}
	defer c.close()
	for _, f := range forwards {
		if err := f.prepare(ctx, c); err != nil {
			return err
		}
	}
	var servers sync.WaitGroup
	for i, f := range forwards {
		fmt.Fprintf(out, "Forwarding %s to %s\n", sockets[i][0].Addr(), net.JoinHostPort(f.host, f.port))
		for _, l := range sockets[i] {
			servers.Go(func() {
				serve(ctx, flags.restrict(l), c.log, func(net.Conn) (net.Conn, error) { return c.dial(ctx, f.host, f.port) })
			})
		}
	}
	servers.Wait()
	return nil
}

// A forward connects a local address to a port in the overlay.
type forward struct{ local, host, port string }

// prepare joins the destination's network, so that the first client does not have to wait. An unknown name
// is only a warning, because the container may start later.
func (f forward) prepare(ctx context.Context, c *cluster) error {
	n, err := c.stationFor(ctx, f.host)
	if _, notAddr := netip.ParseAddr(f.host); err != nil || notAddr == nil {
		return err
	}
	if _, err := n.Resolve(ctx, f.host); err != nil {
		c.log.Warn("name does not resolve yet", "name", f.host, "err", err)
	}
	return nil
}

// forwardPattern matches forwardSyntax. As in "ssh -L", an IPv6 address needs brackets.
var forwardPattern = regexp.MustCompile(strings.ReplaceAll(`^(?:(?:(HOST):)?(\d+):)?(HOST):(\d+)$`, "HOST", `[\w.-]+|\[[[:xdigit:]:.]+\]`))

func parseForward(text string) (forward, error) {
	m := forwardPattern.FindStringSubmatch(text)
	if m == nil || strings.Trim(m[3], "0123456789") == "" { // Docker's "8080:80" has no host
		return forward{}, fmt.Errorf("invalid forward %q: want %s, such as 5432:db.shop:5432", text, forwardSyntax)
	}
	localPort, errLocal := strconv.ParseUint(cmp.Or(m[2], m[4]), 10, 16) // 0 picks a free port
	port, err := strconv.ParseUint(m[4], 10, 16)
	if errLocal != nil || err != nil || port == 0 {
		return forward{}, fmt.Errorf("invalid forward %q: ports range from 1 to 65535", text)
	}
	local := net.JoinHostPort(cmp.Or(strings.Trim(m[1], "[]"), localhost), fmt.Sprint(localPort))
	return forward{local: local, host: strings.Trim(m[3], "[]"), port: fmt.Sprint(port)}, nil
}
