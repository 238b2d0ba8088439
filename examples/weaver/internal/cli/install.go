package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
)

func newInstall() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "install [PEER...]",
		Short: "Run the daemon as a service that starts at boot",
		Long: `Run the daemon as a systemd service that starts at boot, before Docker, and report on each peer. The
command takes the peers and flags of "weaver launch", but requires a password. It copies the password to
` + install.PasswordFile + `, unless its file is below /etc.

On an installed host, the command upgrades the program if it has no arguments. With arguments, it replaces
all settings; "weaver set" changes only some. It refuses or undoes a change that cuts the host off.
The daemon restarts only if it runs another executable or has other settings.`,
		Example: `  weaver install --password-file weaver-password --plugin host2
  weaver install    # upgrade to this executable, and keep the settings
  weaver install --config weaver.yaml --dry-run --json`,
	}
	mode := addServiceFlags(cmd, "print the result as JSON")
	cmd.Flags().String(configFlag, "", `copy flags and peers from the YAML file that launch uses, or from the output of "weaver set"`)

	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		i, err := installationOf(cmd, peers)
		if err != nil {
			return err
		}

		err = changeService(cmd, *mode, i.choose)
		if errors.Is(err, systemdunit.ErrNoSystemd) {
			return i.explainNoSystemd()
		}
		return err
	}
	addHelpAll(cmd)

	return cmd
}

// An installation is the input of "weaver install".
type installation struct {
	password    string // from the environment
	config      layer
	commandLine layer

	// These fields describe a file of --config that "weaver set" has printed.
	shown       bool
	hadPassword bool
}

func installationOf(cmd *cobra.Command, peers []string) (i installation, err error) {
	i.password = os.Getenv(core.PasswordVariable)

	i.commandLine.origin = fromCommandLine
	i.commandLine.options, err = givenOptions(cmd.Flags(), peers)
	if err != nil {
		return i, err
	}
	if i.commandLine.options.Value("password") == "" {
		delete(i.commandLine.options.Flags, "password")
	}

	if flag := cmd.Flags().Lookup(configFlag); flag.Changed {
		i.config.origin = origin(flag.Value.String())
		err = readConfig(flag.Value.String(), textfile.Read, i.parseConfig)
	}
	return i, err
}

// parseConfig takes the options from the file of --config, which has one of two forms.
func (i *installation) parseConfig(text []byte) (err error) {
	root, err := parseMapping(text)
	if err != nil {
		return err
	}

	i.shown = isShown(root)
	if i.shown {
		i.config.options, i.hadPassword, err = parseShown(root)
		return err
	}

	flags := newLaunchFlags().FlagSet
	peers, err := applyConfig(flags, text)
	if err != nil {
		return err
	}
	i.config.options, err = givenOptions(flags, peers)
	return err
}

// choose sets the next configuration of a change.
func (i installation) choose(c *serviceChange) (err error) {
	c.program = true
	installed := isInstalled(c.service, c.old)

	if installed && !i.shown && i.config.options.IsEmpty() && i.commandLine.options.IsEmpty() {
		// A password in the environment may be a setting, or a leftover from an earlier command.
		if i.password == "" || slices.Contains(c.old.passwords(), i.password) {
			return c.keepSettings()
		}
		if !c.force && c.old.hasMoreThanPassword() {
			return fmt.Errorf("$%s differs from the service's password, so this command would replace all settings; "+
				`unset the variable to upgrade, use "weaver set --password-file" to change the password, or pass --force`, core.PasswordVariable)
		}
	}

	// "weaver set" prints the peers after connect and forget, which is no reason to rewrite the file.
	keepsPeers := i.shown && len(i.commandLine.options.Peers) == 0 && samePeers(i.config.options.Peers, c.currentPeers(), c.old.daemon.Port)
	if keepsPeers {
		i.config.options.Peers = c.old.options.Peers
	}

	c.next, err = i.replace(c.old)
	if err != nil {
		return err
	}
	c.newSettings = true
	c.newPeers = !c.next.daemon.Resume && !keepsPeers

	// An administrator who has set up the service by hand need not have asked for "--min-security none".
	staysUnencrypted := i.shown && installed && !c.requiresPassword() && c.old.sameDaemon(c.next)
	if err := c.next.checkPassword(); err != nil && !staysUnencrypted {
		return err
	}
	return c.checkOmitted()
}

// replace returns the configuration that consists of the command's options alone. Of the settings file,
// it keeps the comments and the other variables.
func (i installation) replace(old serviceConfig) (serviceConfig, error) {
	given := hasPasswordFlag(i.config.options) || hasPasswordFlag(i.commandLine.options)

	// The output of "weaver set" omits a password that has no file of its own.
	keepsPassword := i.hadPassword && !given && len(old.passwords()) > 0

	unset := append(slices.Collect(maps.Keys(old.options.Flags)), "password")
	if keepsPassword {
		unset = slices.DeleteFunc(unset, isPasswordFlag)
	}
	layers := []layer{{origin: fromDefault, unset: unset, setsPeers: true}}

	if i.password != "" && !keepsPassword {
		layers = append(layers, layer{origin: fromEnvironment, options: oneFlag("password", i.password)})
		given = true
	}
	layers = append(layers, i.config, i.commandLine)
	if given || keepsPassword {
		layers = append(layers, pakeByDefault())
	}

	s := old.with(layers...)
	if i.hadPassword && len(s.passwords()) == 0 && !hasPasswordFlag(i.commandLine.options) {
		return s, fmt.Errorf("the settings in %s need a password, which this host does not have; pass --password-file FILE", i.config.origin)
	}
	if s.invalid != nil {
		return s, s.invalid
	}

	// The output of "weaver set" names the file that the service reads already, wherever that is.
	path := s.daemon.Security.File.Path
	inUse := i.shown && path != "" && path == old.daemon.Security.File.Path
	if given && !inUse {
		s.placePassword()
	}
	return s, nil
}

// keepSettings makes the present settings the next configuration.
func (c *serviceChange) keepSettings() error {
	if c.old.invalid != nil {
		return fmt.Errorf("%w; nothing was changed", c.old.invalid)
	}

	// An edit of the settings file may have lost the password since the daemon started.
	c.next = c.old
	if !c.next.overridden && c.requiresPassword() && c.next.checkPassword() != nil {
		return errPasswordDropped
	}
	return nil
}

// hasMoreThanPassword reports whether the options have anything that "weaver install" does not set by itself.
func (s serviceConfig) hasMoreThanPassword() bool {
	o := s.options.Clone()
	delete(o.Flags, "password-file")
	delete(o.Flags, "min-security")
	return !o.IsEmpty()
}

// explainNoSystemd returns an error with the command that runs the daemon with the same settings.
func (i installation) explainNoSystemd() error {
	s, err := i.replace(serviceConfig{})
	if err != nil {
		return err
	}
	if err := s.checkPassword(); err != nil {
		return err
	}

	// Nothing has been copied, so the password stays where the user has put it.
	o := s.options.Clone()
	if s.password != "" {
		path := cmp.Or(s.effective.Value("password-file"), "FILE")
		maps.Copy(o.Flags, oneFlag("password-file", path).Flags)
	}

	return fmt.Errorf("%w; have its init system run this command before Docker, and restart it when it exits: %s",
		systemdunit.ErrNoSystemd, shellWords(slices.Concat([]string{"weaver", "launch"}, o.Words(), o.Peers)))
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

	// A flag that is given with its default value is not omitted.
	next := c.next.effective.Clone()
	maps.Copy(next.Flags, c.next.options.Flags)

	dropped := install.DroppedInUse(c.old.effective, next, c.before)
	if len(dropped) == 0 {
		return nil
	}
	return fmt.Errorf("this command would drop %s; %s", install.Abridge(dropped), keepAdvice)
}

// keepAdvice is the remedy for an omitted flag.
const keepAdvice = `use "weaver set" to change only some settings, repeat the missing flags, or pass --force`
