package cli

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/mesh"
)

func newInstall() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "install [PEER...]",
		Short: "Run the daemon as a service that starts at boot",
		Long: `Run the daemon as a systemd service that starts at boot, before Docker, and report on each peer. The
command takes the peers and flags of "weaver launch", and has the same defaults. It copies the password to
` + install.PasswordFile + `, unless its file is below /etc.

On an installed host, the command upgrades the program if it has no arguments. With arguments, it replaces
all settings; "weaver set" changes only some. It refuses or undoes a change that cuts the host off.
The daemon restarts only if it runs another executable or has other settings.`,
		Example: `  weaver install --password-file weaver-password --plugin host2
  weaver install    # upgrade to this executable, and keep the settings
  weaver set | ./weaver install --config /dev/stdin --allow-tcp-control    # upgrade, and add a flag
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
	lab         bool   // see inLab
	config      layer
	commandLine layer

	// These fields describe a file of --config that "weaver set" has printed.
	shown       bool
	hadPassword bool
}

func installationOf(cmd *cobra.Command, peers []string) (i installation, err error) {
	i.password = os.Getenv(protection.PasswordVariable)
	i.lab = inLab()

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

// isEmpty reports whether the command has no flags of launch and no peers, as in an upgrade.
func (i installation) isEmpty() bool {
	return !i.shown && i.config.options.IsEmpty() && i.commandLine.options.IsEmpty()
}

// choose sets the next configuration of a change.
func (i installation) choose(c *serviceChange) (err error) {
	c.program = true
	installed := isInstalled(c.service, c.old)

	if installed && i.isEmpty() {
		// A password in the environment may be a setting, or a leftover from an earlier command.
		if i.password == "" || slices.Contains(c.old.passwords(), i.password) {
			return i.keepSettings(c)
		}
		if !c.force && c.old.hasMoreThanPassword() {
			return fmt.Errorf("$%s differs from the service's password, so this command would replace all settings; "+
				`unset the variable to upgrade, use "weaver set --password-file" to change the password, or pass --force`, protection.PasswordVariable)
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

	if err := c.checkPasswords(); err != nil {
		return suggestOwnPassword(err)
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

	old.file = old.file.WithLab(i.lab)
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
func (i installation) keepSettings(c *serviceChange) error {
	c.next = c.old
	if i.lab && !c.old.daemon.Lab && !c.old.overridden && c.old.invalid == nil {
		c.next.file = c.old.file.WithLab(true)
		c.next = c.next.with()
		c.newSettings = true
	}

	if c.old.invalid != nil {
		return c.refuseUpgrade(c.old.invalid)
	}

	// An edit of the settings file may have lost the password since the daemon started.
	err := c.checkPasswords()
	if err == nil || errors.Is(err, errPasswordDropped) {
		return err
	}
	return c.refuseUpgrade(fmt.Errorf("%s: %w", systemdunit.EnvironmentFile, err))
}

// refuseUpgrade explains how to add the flag that an error asks for. "weaver install FLAG" would replace all
// settings, and "weaver set FLAG" would restart the installed release, which may not know the flag.
func (c *serviceChange) refuseUpgrade(err error) error {
	if c.old.malformed {
		return fmt.Errorf("%w; nothing was changed", err)
	}
	return fmt.Errorf("%w; nothing was changed; to add a flag and keep the other settings, run: weaver set | %s install --config /dev/stdin FLAG",
		err, shellWords(os.Args[:1]))
}

// hasMoreThanPassword reports whether the options have anything that "weaver install" does not set by itself.
func (s serviceConfig) hasMoreThanPassword() bool {
	o := s.options.Clone()
	delete(o.Flags, "password-file")
	if s.daemon.MinSecurity == mesh.SecurityPAKE { // it is the default
		delete(o.Flags, "min-security")
	}
	return !o.IsEmpty()
}

// explainNoSystemd returns an error with the command that runs the daemon with the same settings.
func (i installation) explainNoSystemd() error {
	s, err := i.replace(serviceConfig{})
	if err != nil {
		return err
	}
	if err := s.refusal(); err != nil {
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
