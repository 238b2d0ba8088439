package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/background"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
)

// newDockerPlugin returns the command with which the daemon starts the relay of the Docker plugin. A service manager may run it,
// too, so that the plugin is available before the daemon.
func newDockerPlugin() *cobra.Command {
	var r plugin.Relay
	var background bool
	cmd := &cobra.Command{
		Use:   docker.RelayCommand,
		Short: "Relay Docker's calls to the network driver",
		Long: `Listen for Docker's calls to the network driver and relay them to the daemon. The daemon starts this
command itself. Run it from a service manager to make the driver available before the daemon starts.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if background {
				return runInBackground("--plugin-mesh-socket", r.Socket, "--http-addr", r.Control)
			}
			r.Version = version
			surviveHangups(cmd.Context(), slog.Default())
			return r.Run(cmd.Context())
		},
	}
	s := cmd.Flags()
	s.StringVar(&r.Socket, "plugin-mesh-socket", docker.DefaultPluginSocket, "socket on which Docker calls the driver")
	s.StringVar(&r.Control, "http-addr", api.DefaultSocket, "control socket of the daemon")
	s.BoolVar(&background, "background", false, "return immediately and keep running in the background")
	return cmd
}

func runInBackground(flags ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command(self, append([]string{docker.RelayCommand}, flags...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}

// retireDocker removes the Docker network of a daemon that was stopped, and ends the relay of the plugin if no other network needs
// it. The engine is that of the daemon: DOCKER_HOST of this process may lead to another host.
func retireDocker(ctx context.Context, s background.Service, socket string) error {
	job, err := s.Job()
	if err != nil {
		return err
	}
	f := newLaunchFlags()
	if err := f.Parse(job.Args); err != nil {
		return err
	}
	c, _ := f.values(nil) // an invalid flag must not prevent the cleanup
	relay := plugin.Relay{Socket: cmp.Or(c.Docker.PluginSocket, docker.DefaultPluginSocket), Control: socket}
	busy, err := engine.Retire(ctx, cmp.Or(c.Docker.API, engine.Address(job.Variable)), relay)
	if errors.Is(err, engine.ErrNotRetired) {
		fmt.Fprintln(os.Stderr, "WARNING:", err)
		return nil
	}
	if len(busy) > 0 {
		const shown = 12 // as much as Docker shows
		for i, id := range busy {
			busy[i] = id[:min(shown, len(id))]
		}
		fmt.Fprintf(os.Stderr, "WARNING: the Docker network %s was not removed because containers still use it: %s\n", engine.DefaultNetwork, strings.Join(busy, " "))
	}
	return err
}
