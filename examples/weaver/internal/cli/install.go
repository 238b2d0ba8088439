package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	engine "github.com/overweave/overweave/examples/weaver/docker"
	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh"
)

func newInstall() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "install [PEER...]",
		Short: "Run the daemon as a service that starts at boot",
		Long: `Run the daemon as a systemd service that starts at boot, before Docker. The command takes the same peers
and flags as "weaver launch", and returns when the daemon is ready. Repeat it to replace all settings.
If the daemon does not start, the previous settings are restored.

Unlike "weaver launch", it requires a password and sets --min-security pake. Pass --min-security legacy
to admit older peers, or --min-security none to run without a password.

The password is copied to ` + servicePasswordFile + `, unless its file is below /etc. An executable outside the
system's directories is copied to /usr/local/bin.`,
		Example: `  weaver install --password-file weaver-password --plugin host2
  weaver install --password-file ` + servicePasswordFile + ` --plugin host2 host3`,
	}
	f := addLaunchFlags(cmd.Flags())
	f.Lookup("min-security").DefValue = string(mesh.SecurityPAKE) // for the help; newServiceConfig sets the value
	f.Lookup("password-file").Usage = "take the passwords from this file, one per line; the first is used for dialling"
	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		s, err := newServiceConfig(f, peers)
		if err != nil {
			return err
		}
		return installService(cmd.Context(), cmd.OutOrStdout(), s)
	}
	addConfigFlag(cmd, "copy flags and peers from the YAML file that launch uses")
	return cmd
}

func installService(ctx context.Context, out io.Writer, s serviceConfig) error {
	service, err := install.Find(ctx)
	if errors.Is(err, systemdunit.ErrNoSystemd) {
		return fmt.Errorf("%w; have its init system run this command before Docker, and restart it when it exits: %s", err, s.launchCommand())
	}
	if err != nil {
		return err
	}
	previous, err := systemd.ReadSettings(systemdunit.EnvironmentFile)
	if err != nil {
		return err
	}
	settings, err := previous.With(s.flags, s.peers)
	if err != nil {
		return fmt.Errorf("%s: %w", systemdunit.EnvironmentFile, err)
	}
	if err := makeWay(ctx, service, s.daemon); err != nil {
		return err
	}
	var files []install.File
	if s.password != "" {
		files = append(files, install.File{Path: servicePasswordFile, Content: []byte(s.password), Mode: 0o600})
	}
	replaced := s.replacesPassword()
	program, err := service.Install(ctx, append(files, settingsFile(settings))...)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "%s is running, and starts at boot.\n  Program:   %s\n  Settings:  %s\n  Password:  %s\n",
		install.Unit, program, systemdunit.EnvironmentFile, cmp.Or(s.passwordFile, "none; traffic is unencrypted"))
	if replaced {
		fmt.Fprintln(out, "The password has changed, so this host connects only to hosts that have the new password.")
	}
	if s.daemon.Docker.Plugin && s.daemon.Range.IsValid() && !s.daemon.IPv6 { // an IPv6 subnet may have to wait for the peers
		if err := awaitDockerNetwork(ctx, s.daemon.Docker.API); err != nil {
			fmt.Fprintf(out, "The Docker network %s is not available yet: %v\n", engine.DefaultNetwork, err)
		}
	}
	_, err = fmt.Fprintln(out, `Run "weaver status" to see the peers, and "journalctl -u weaver" to read the log.`)
	return err
}

// awaitDockerNetwork waits until the daemon has created its Docker network, so that the user's next
// command can be "docker run". If systemd starts Docker on demand, the first request starts it.
func awaitDockerNetwork(ctx context.Context, address string) error {
	const timeout, poll = time.Minute, 100 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	api, err := engine.Dial(cmp.Or(address, client.DefaultDockerHost)) // the service does not have the user's DOCKER_HOST
	if err != nil {
		return err
	}
	defer api.Close()
	for {
		_, err := api.NetworkInspect(ctx, engine.DefaultNetwork, client.NetworkInspectOptions{})
		if !errdefs.IsNotFound(err) || backoff.Sleep(ctx, poll) != nil {
			return err
		}
	}
}

func settingsFile(text string) install.File {
	return install.File{Path: systemdunit.EnvironmentFile, Content: []byte(text), Mode: 0o600}
}

// makeWay fails if this host has a daemon other than the service. Otherwise it stops the Docker relay
// that such a daemon has left behind.
func makeWay(ctx context.Context, service install.Service, c launch.Config) error {
	weave, err := systemdunit.Show(ctx, "weave.service")
	if err != nil {
		return err
	}
	switch {
	case weave.Running || weave.Enabled:
		return errors.New(`weave.service runs a daemon on this host; stop it with "weave stop" or "systemctl disable --now weave" first`)
	case service.PID != 0:
		return nil
	case c.IsRunning():
		return fmt.Errorf(`a daemon that is not the service is running at %s; stop it first, with Ctrl-C or "weave stop"`, c.HTTPAddr)
	}
	// The service would adopt the relay, but it belongs to a login session and may be killed at logout.
	return plugin.Relay{Socket: cmp.Or(c.Docker.PluginSocket, docker.DefaultPluginSocket), Control: c.HTTPAddr}.End(ctx)
}

func newUninstall() *cobra.Command {
	return &cobra.Command{
		Use:   "uninstall",
		Short: "Stop and remove the service",
		Long: `Undo "weaver install": stop the service, remove its unit and settings, and remove the daemon's devices
and firewall rules, which disconnects all containers. Remove your containers and Docker networks first.

The executable stays, and so do the password and the daemon's data in /var/lib/weaver. The host's address
ranges stay reserved, so run "weaver leave" first if the host will not return.`,
		Example: "  weaver leave && weaver uninstall",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return uninstallService(cmd.Context(), cmd.OutOrStdout())
		},
	}
}

func uninstallService(ctx context.Context, out io.Writer) error {
	service, err := install.Find(ctx)
	if err != nil {
		return err
	}
	if service.File == "" {
		_, err := fmt.Fprintln(out, install.Unit, "is not installed.")
		return err
	}
	settings, err := systemd.ReadSettings(systemdunit.EnvironmentFile)
	if err != nil {
		return err
	}
	if err := service.Stop(ctx); err != nil {
		return err
	}
	if err := service.Remove(ctx, settingsFile(settings.Rest+settings.Password)); err != nil {
		return err
	}
	if err := resetDaemon(settings.Flags); err != nil {
		return fmt.Errorf(`the service is removed, but its devices remain: %w; run "weaver reset"`, err)
	}
	_, err = fmt.Fprintln(out, install.Unit, "is removed. The password and the daemon's data remain on this host.")
	return err
}

// resetDaemon removes the devices and rules of a stopped daemon that had the given flags.
func resetDaemon(flags []string) error {
	cmd := newLaunchWith(func(_ *cobra.Command, f *launchFlags, _ []string) error {
		c, _ := f.values(nil) // an invalid value must not prevent the cleanup
		return launch.Reset(c)
	})
	acceptYesAndNo(cmd.Flags())
	if err := cmd.ParseFlags(flags); err != nil {
		return err
	}
	return cmd.RunE(cmd, nil)
}
