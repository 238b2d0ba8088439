package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/httplimit"
	"github.com/overweave/overweave/examples/weaver/ui"
	"github.com/overweave/overweave/examples/weaver/ui/observer"
)

func newUI() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ui [PEER...]",
		Short: "Show hosts, containers, links and traffic in a browser",
		Long: "Show hosts, containers, links and traffic in a browser. The page is served on a loopback address and needs the token in the printed URL.\n" +
			"Without PEER it comes from the daemon of this host. With PEER, which is host or host:port, this command joins the mesh as a peer\n" +
			"without containers, so that it runs on any machine. The password is in $" + core.PasswordVariable + ".",
	}
	socket := addSocketFlag(cmd)
	listen := cmd.Flags().String("listen", "127.0.0.1:0", "host:port to serve the page on; another address than loopback gives other hosts access, without encryption")
	noBrowser := cmd.Flags().Bool("no-browser", false, "only print the URL")
	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		address, err := input.HostPort(*listen)
		if err != nil {
			return fmt.Errorf("--listen: %w", err)
		}
		show := func(url string) {
			if *noBrowser {
				fmt.Fprintln(cmd.OutOrStdout(), url)
			} else {
				openBrowser(cmd.OutOrStdout(), url)
			}
		}
		client, err := newClient(*socket)
		if err != nil {
			return err
		}
		if len(peers) > 0 {
			o, err := observer.New(observer.Config{
				Peers: input.List(peers...), Password: []byte(os.Getenv(core.PasswordVariable)), Log: slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil)),
			})
			if err != nil {
				return err
			}
			ctx, cancel := context.WithCancel(cmd.Context())
			defer cancel()
			ended := make(chan error, 1)
			go func() { ended <- o.Run(ctx) }()
			if err = o.Wait(ctx); err == nil {
				err = servePage(ctx, address, o, show)
			}
			cancel()
			return ignoreInterrupt(cmd.Context(), cmp.Or(<-ended, err))
		}
		var url string
		if err := client.Call(cmd.Context(), http.MethodGet, "/ui", nil, &url); err != nil {
			return err
		}
		if url != "" && !cmd.Flags().Changed("listen") {
			show(url)
			return nil
		}
		return servePage(cmd.Context(), address, ui.Client{Client: client}, show)
	}
	return cmd
}

// servePage serves the topology page until ctx ends.
func servePage(ctx context.Context, address string, source ui.Source, show func(url string)) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	page := ui.New(source)
	server := &http.Server{Handler: page}
	httplimit.Control(server, l)
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()
	show(page.URL(reachable(l.Addr().(*net.TCPAddr).AddrPort()).String()))
	return ignoreInterrupt(ctx, server.Serve(l))
}

// reachable returns an address at which other hosts reach a listener: one of this host, if it listens on all.
func reachable(listener netip.AddrPort) netip.AddrPort {
	if !listener.Addr().IsUnspecified() {
		return listener
	}
	addrs, _ := net.InterfaceAddrs() // without them, the unspecified address leads to this host
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			return netip.AddrPortFrom(p.Addr(), listener.Port())
		}
	}
	return listener
}

// openBrowser prints a URL, and opens it if there is a desktop.
func openBrowser(out io.Writer, url string) {
	fmt.Fprintln(out, "The topology page:", url)
	if os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
		return
	}
	if cmd := exec.Command("xdg-open", url); cmd.Start() == nil {
		go func() { _ = cmd.Wait() }()
	}
}
