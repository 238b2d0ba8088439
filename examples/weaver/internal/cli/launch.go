package cli

import (
	"errors"
	"log/slog"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

func newLaunch() *cobra.Command {
	return newLaunchWith(func(cmd *cobra.Command, f *launchFlags, peers []string) error {
		if !f.Changed("password-file") { // config refuses that combination
			if err := hidePassword(f.Lookup("password").Value.String()); err != nil {
				return err
			}
		}

		c, err := f.config(peers)
		if err != nil {
			return err
		}

		c.Security.SettingsFile = settingsFileOf(f, c)

		// "weave launch", which sets the launch ID, learns of a wrong password from the daemon's exit.
		c.Supervised = c.Systemd.Socket != "" && c.LaunchID == ""
		c.Docker.ImplicitDefault = c.LaunchID != "" // scripts for Weave Net create networks without options
		c.Handover = c.Systemd.Handover(c.Log)

		// "weaver install" and "weaver set" compare these files to find out whether the daemon has to restart.
		if c.Supervised {
			tls := c.Docker.TLS
			snapshot := install.TakeSnapshot(f.Lookup(configFlag).Value.String(), c.Security.File.Path, tls.CA, tls.Cert, tls.Key)

			if kept, err := snapshot.Keep(); err != nil {
				c.Log.Warn("settings not recorded; weaver install and weaver set will always restart the daemon", "err", err)
			} else {
				defer kept.Close()
			}
		}

		surviveHangups(cmd.Context(), c.Log)
		err = launch.Run(cmd.Context(), c)

		isRestarted := c.Systemd.Socket != "" || c.LaunchID != ""
		if isRestarted && isRefusal(c, err) {
			return refusedStart{err}
		}
		return err
	})
}

// A refusedStart ends the process with [systemdunit.ExitRefused], so that nothing restarts the daemon.
type refusedStart struct{ error }

// isRefusal reports whether each further start with the same settings would fail with the same error. A password
// that the previous run had is not such a case, because a secret store may deliver it late in the boot.
func isRefusal(c launch.Config, err error) bool {
	if err == nil {
		return false
	}
	return errors.Is(err, protection.ErrNoPassword) || errors.Is(err, protection.ErrGuessable) || c.Validate() != nil
}

// newLaunchWith returns a command that parses the command line of launch, and then calls run.
func newLaunchWith(run func(cmd *cobra.Command, f *launchFlags, peers []string) error) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "launch [PEER...]",
		Short: "Run the daemon in the foreground",
		Long: `Run the daemon in the foreground and connect to the given peers. To run it as a service that starts
at boot, use "weaver install" instead.

Each PEER is host or host:port. One peer is enough to join a cluster; the others are discovered.
All hosts need the same password, which keeps strangers out and encrypts the traffic.

The file for --config is YAML. Its keys are the names of the flags below, plus "peers" for the list
of peers. Unknown keys are errors, and the command line overrides the file.`,
		Example: `  weaver launch --password-file /etc/weaver/password host2 host3
  weaver launch --password-file /etc/weaver/password --expose --ipalloc-range 10.48.0.0/16 host2
  weaver launch --config /etc/weaver/config.yaml`,
	}
	f := addLaunchFlags(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, peers []string) error { return run(cmd, f, peers) }
	addConfigFlag(cmd, "read flags and peers from this YAML file")
	return cmd
}

// configOfLaunch is the help text of --config for commands other than launch.
const configOfLaunch = "read flags from the YAML file that launch uses"

func newReset() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset",
		Short: "Remove a stopped daemon's devices and firewall rules",
		Long: `Remove the container interfaces, bridge, datapath, firewall rules and IPsec state that a stopped
daemon has left on this host. The daemon's files are kept.`,
		Example: "  systemctl stop weaver && weaver reset",
	}
	return afterDaemon(cmd, launch.Reset)
}

// afterDaemon completes a command for a host on which the daemon is stopped.
func afterDaemon(cmd *cobra.Command, run func(launch.Config) error) *cobra.Command {
	var c launch.Config
	flags := &userinput.FlagSet{FlagSet: cmd.Flags()}
	c.AddLocalFlags(flags, "control socket, used to verify that the daemon is stopped; empty skips the check")
	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := flags.Read(); err != nil {
			return err
		}
		c.Log = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), &slog.HandlerOptions{Level: slog.LevelWarn}))
		return run(c)
	}
	addConfigFlag(cmd, configOfLaunch)
	return cmd
}
