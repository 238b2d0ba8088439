package cli

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/ui"
	"github.com/overweave/overweave/examples/weaver/internal/ui/observer"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

func newUI() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ui [PEER...]",
		Short: "Show the cluster in a browser",
		Long: `Show hosts, containers, links and traffic in a browser. The page is served on a loopback address and
requires the token in the printed URL.

Without arguments, the data comes from this host's daemon. With a PEER (host or host:port), the
command joins the cluster itself, so it works on a machine without a daemon. It then takes the
password from --password-file or $WEAVE_PASSWORD.`,
		Example: `  weaver ui
  weaver ui --password-file ~/.weaver-password host1`,
	}
	listen := cmd.Flags().String("listen", "127.0.0.1:0", "host:port to serve the page on; a non-loopback address gives other hosts unencrypted access")
	noBrowser := cmd.Flags().Bool("no-browser", false, "only print the URL")
	passwordFile := cmd.Flags().String("password-file", "", "with PEER, read the cluster's password from this file")

	var admission protection.Admission
	flags := &userinput.FlagSet{FlagSet: cmd.Flags()}
	admission.AddFlags(flags)

	return withClient(cmd, func(ctx context.Context, client *api.Client, peers []string) error {
		address, err := userinput.HostPort(*listen)
		if err != nil {
			return fmt.Errorf("--listen: %w", err)
		}
		surviveClosedOutput()
		show := func(url string) {
			if *noBrowser {
				fmt.Fprintln(cmd.OutOrStdout(), url)
			} else {
				openBrowser(ctx, cmd.OutOrStdout(), url)
			}
		}
		if len(peers) > 0 {
			if err := flags.Read(); err != nil {
				return err
			}
			o, err := newObserver(cmd, peers, *passwordFile, admission)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithCancel(ctx)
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
		if err := client.Call(ctx, http.MethodGet, "/ui", nil, &url); err != nil {
			return err
		}
		if url != "" && !cmd.Flags().Changed("listen") {
			show(url)
			return nil
		}
		return servePage(ctx, address, ui.Client{Client: client}, show)
	})
}

// newObserver returns the peer with which the command joins a cluster.
func newObserver(cmd *cobra.Command, peers []string, passwordFile string, admission protection.Admission) (*observer.Observer, error) {
	password := os.Getenv(protection.PasswordVariable)
	if cmd.Flags().Changed("password-file") {
		c, err := passwordfile.File{Path: passwordFile}.Read()
		if err != nil {
			return nil, fmt.Errorf("--password-file: %w", err)
		}
		password = c.Listed[0]
	}

	var passwords [][]byte
	if password != "" {
		passwords = append(passwords, []byte(password))
	}
	if err := cmp.Or(admission.CheckPasswords(passwords), admission.CheckFile(passwordFile)); err != nil {
		return nil, err
	}

	return observer.New(observer.Config{
		Peers:             input.List(peers...),
		Password:          []byte(password),
		Plaintext:         password == "",
		AllowWeakPassword: admission.AcceptsWeak(),
		MinSecurity:       admission.MinSecurity,
		Log:               slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil)),
	})
}

// servePage serves the topology page until ctx ends.
func servePage(ctx context.Context, address string, source ui.Source, show func(url string)) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	page := ui.New(source)
	go show(page.URL(reachable(l.Addr().(*net.TCPAddr).AddrPort()).String()))
	return httpapi.Serve(ctx, l, &http.Server{Handler: page}, slog.Default())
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
