package cli

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/internal/lab"
)

// demoFlags are the flags of the demo command.
type demoFlags struct {
	hosts, seconds int
	password       string
	overlay, mode  string
	timeout        time.Duration
	ipv6           bool
	keep, asJSON   bool
	ui             bool
}

func newDemo() *cobra.Command {
	var f demoFlags
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a small cluster on this machine",
		Long: `Run a cluster on this machine and measure it. Hosts and containers are network namespaces, and each
host runs a real daemon. Everything is removed when the demo exits.`,
		Example: `  weaver demo
  weaver demo --hosts 5 --ui`,
		Args: cobra.NoArgs,
	}
	s := cmd.Flags()
	s.IntVar(&f.hosts, "hosts", 2, "number of hosts")
	s.IntVar(&f.seconds, "seconds", 3, "duration of the TCP throughput test in seconds")
	s.StringVar(&f.password, "password", "", "password of the cluster; empty disables encryption (default: random)")
	s.StringVar(&f.overlay, "overlay", "", "use only this overlay: fastdp2, fastdp, sleeve2 or sleeve (default: the best available)")
	s.StringVar(&f.mode, "mode", "", "value of --mode for the daemons; see weaver launch --help")
	s.DurationVar(&f.timeout, "timeout", time.Minute, "timeout for setting up the cluster; raise it on a slow machine")
	s.BoolVar(&f.ipv6, "ipv6", false, "give the containers IPv6 addresses too, and measure with those")
	s.BoolVar(&f.keep, "keep", false, "keep the cluster running until interrupted")
	s.BoolVar(&f.ui, "ui", false, "run a small application and open its workload map, while one host repeatedly fails and recovers")
	s.BoolVar(&f.asJSON, "json", false, "print one JSON object instead of a table")
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if f.seconds < 1 {
			return fmt.Errorf("--seconds %d: must be at least 1", f.seconds)
		}
		if f.timeout <= 0 {
			return fmt.Errorf("--timeout %v: must be positive", f.timeout)
		}
		var page net.Listener
		if f.ui {
			if page, err = openPage(); err != nil {
				return err
			}
		}
		code, done, err := lab.Reexec()
		if err != nil {
			return err
		}
		if done {
			return exitCode(code)
		}
		if !s.Changed("password") {
			f.password = rand.Text()
		}
		return f.run(cmd.Context(), cmd.OutOrStdout(), cmd.ErrOrStderr(), page)
	}
	return cmd
}

func (f *demoFlags) run(ctx context.Context, out, progress io.Writer, page net.Listener) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c := demo.Config{
		Hosts: f.hosts, Password: f.password, Setup: f.timeout, Stream: time.Duration(f.seconds) * time.Second,
		IPv6: f.ipv6, Daemon: self, Progress: escape.Raw(progress), Terminal: isTerminal(os.Stderr),
	}
	for flag, value := range map[string]string{"--overlays": f.overlay, "--mode": f.mode} {
		if value != "" {
			c.Flags = append(c.Flags, flag, value)
		}
	}
	if f.keep {
		c.Keep = func(ctx context.Context, cluster *demo.Cluster) { keep(ctx, cluster, progress) }
	}
	if f.ui {
		flags, done, err := shopFlags()
		defer done()
		if err != nil {
			return err
		}
		c.Flags = append(c.Flags, flags...)
		c.Keep = func(ctx context.Context, cluster *demo.Cluster) { showDemo(ctx, page, cluster, progress) }
	}
	report, err := demo.Run(ctx, c)
	if f.asJSON {
		if errOut := json.NewEncoder(out).Encode(report); err == nil {
			err = errOut
		}
		return err
	}
	if err == nil {
		fmt.Fprintln(out)
		report.WriteTable(out)
	}
	return err
}

// keep prints commands to examine the hosts, and waits until ctx ends.
func keep(ctx context.Context, cluster *demo.Cluster, out io.Writer) {
	fmt.Fprintln(out, "\nThe cluster runs until you interrupt this command. To examine it:")
	for _, h := range cluster.Hosts {
		fmt.Fprintf(out, "  nsenter --net=%s ip addr       # in %s\n", h.Container.Path(), h.Container.Name())
		fmt.Fprintf(out, "  weaver status --http-addr %s   # the daemon of %s\n", h.Socket(), h.Name)
	}
	<-ctx.Done()
}
