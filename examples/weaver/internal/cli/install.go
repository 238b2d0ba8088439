package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/mesh"
)

func newInstall() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "install [PEER...]",
		Short: "Run the daemon as a service that starts at boot",
		Long: `Run the daemon as a systemd service that starts at boot, before Docker, and report on each peer. The
command takes the peers and flags of "weaver launch", but requires a password. It copies the password to
` + install.PasswordFile + `, unless its file is below /etc.

On an installed host, the command upgrades the program if it has no arguments. With arguments, it replaces
all settings; "weaver set" changes only some. It refuses or undoes a change that cuts the host off.`,
		Example: `  weaver install --password-file weaver-password --plugin host2
  weaver install    # upgrade to this executable, and keep the settings`,
	}
	force := addServiceFlags(cmd)

	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		return installService(cmd.Context(), cmd.OutOrStdout(), givenOptions(cmd.Flags(), peers), *force)
	}
	addConfigFlag(cmd, "copy flags and peers from the YAML file that launch uses")
	addHelpAll(cmd)

	return cmd
}

// addServiceFlags defines the flags of launch, and --force.
func addServiceFlags(cmd *cobra.Command) (force *bool) {
	f := addLaunchFlags(cmd.Flags())
	f.Lookup("password-file").Usage = "take the passwords from this file, one per line; the first is used for dialling"

	security := f.Lookup("min-security")
	security.DefValue = string(mesh.SecurityPAKE) // for the help; requirePAKE sets the value
	security.Usage = "weakest handshake to accept: pake, legacy (admits older peers) or none (needs no password)"

	return f.Bool("force", false, "keep the change even if it drops something that is in use, or cuts the host off")
}

func installService(ctx context.Context, out io.Writer, given install.Options, force bool) error {
	unlock, err := install.Lock()
	if errors.Is(err, systemdunit.ErrNoSystemd) {
		return explainNoSystemd(given)
	}
	if err != nil {
		return err
	}
	defer unlock()

	c, err := beginChange(ctx, out, force)
	if err != nil {
		return err
	}
	c.program = true

	bare := len(given.Flags) == 0 && len(given.Peers) == 0
	if bare && isInstalled(c.service, c.old) {
		// A password in the environment may be a setting, or a leftover from an earlier command.
		password := os.Getenv(core.PasswordVariable)
		if password == "" || slices.Contains(c.old.passwords(), password) {
			return c.upgrade(ctx)
		}
		if !force && c.old.hasMoreThanPassword() {
			return fmt.Errorf("$%s differs from the service's password, so this command would replace all settings; "+
				`unset the variable to upgrade, use "weaver set --password-file" to change the password, or pass --force`, core.PasswordVariable)
		}
	}

	c.next, err = newServiceConfig(c.old, given)
	if err != nil {
		return err
	}
	c.newSettings = true
	c.newPeers = !c.next.daemon.Resume

	if err := c.checkOmitted(); err != nil {
		return err
	}
	return c.apply(ctx)
}

// upgrade restarts the service with this executable and its present settings.
func (c *serviceChange) upgrade(ctx context.Context) error {
	if c.old.invalid != nil {
		return fmt.Errorf("%w; nothing was changed", c.old.invalid)
	}

	// An edit of the settings file may have lost the password since the daemon started.
	c.next = c.old
	if !c.next.overridden && c.requiresPassword() && c.next.checkPassword() != nil {
		return errPasswordDropped
	}
	return c.apply(ctx)
}

// hasMoreThanPassword reports whether the options have anything that "weaver install" does not set by itself.
func (s serviceConfig) hasMoreThanPassword() bool {
	o := s.options.Clone()
	delete(o.Flags, "password-file")
	delete(o.Flags, "min-security")
	return len(o.Flags) > 0 || len(o.Peers) > 0
}

// newServiceConfig returns the configuration that consists of the given options alone. Of the
// settings file, it keeps the comments and the other variables. It changes nothing on the host.
func newServiceConfig(old serviceConfig, given install.Options) (serviceConfig, error) {
	s := serviceConfig{file: old.file.WithoutPassword(), options: given.Clone(), unitEnv: old.unitEnv}

	if password := os.Getenv(core.PasswordVariable); password != "" && !hasPasswordFlag(s.options) {
		s.options.Flags["password"] = []string{"--password=" + password}
	}
	hasPassword := hasPasswordFlag(s.options)
	if hasPassword {
		s.requirePAKE()
	} else {
		delete(s.options.Flags, "password") // it is empty
	}

	s.evaluate()
	if s.invalid != nil {
		return s, s.invalid
	}

	if hasPassword {
		s.placePassword()
	}
	return s, s.checkPassword()
}

func explainNoSystemd(given install.Options) error {
	s, err := newServiceConfig(serviceConfig{}, given)
	if err != nil {
		return err
	}
	return fmt.Errorf("%w; have its init system run this command before Docker, and restart it when it exits: %s",
		systemdunit.ErrNoSystemd, s.launchCommand())
}

// checkOmitted refuses settings that leave out a flag on which something depends. A user who copies a
// command from a guide does not mean to turn off whatever that command lacks.
func (c *serviceChange) checkOmitted() error {
	if c.force || !isInstalled(c.service, c.old) {
		return nil
	}
	if c.before == nil && !c.old.daemon.HasStore() { // the service has never run
		return nil
	}

	dropped := install.DroppedInUse(c.old.effective, c.next.options, c.before)
	if len(dropped) == 0 {
		return nil
	}
	return fmt.Errorf("this command would drop %s; %s", install.Abridge(dropped), keepAdvice)
}

// keepAdvice is the remedy for an omitted flag.
const keepAdvice = `use "weaver set" to change only some settings, repeat the missing flags, or pass --force`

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
