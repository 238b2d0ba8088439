package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

func newSet() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set [PEER...]",
		Short: "Show or change the settings of the service",
		Long: `Change the named flags of the service, add the named peers, and keep everything else. The command
takes the flags of "weaver launch". Without arguments, it shows the settings.

It restarts the daemon while containers stay attached, and undoes a change that cuts the host off.
If the service is stopped, it only saves the settings.`,
		Example: `  weaver set
  weaver set --spoof-guard --expose
  weaver set --unset expose
  weaver set host3 --remove-peer host2`,
	}
	force := addServiceFlags(cmd)
	cmd.Flags().StringSlice("unset", nil, "restore the defaults of the flags with these names")
	cmd.Flags().StringSlice("remove-peer", nil, "remove these peers")
	asJSON := cmd.Flags().Bool("json", false, "show the settings as JSON")

	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		e := editOf(cmd.Flags(), peers)
		if e.isEmpty() {
			return showSettings(cmd.Context(), cmd.OutOrStdout(), *asJSON)
		}
		if *asJSON {
			return errors.New("--json shows the settings, and cannot be combined with a change")
		}
		return setService(cmd.Context(), cmd.OutOrStdout(), e, *force)
	}
	addHelpAll(cmd)

	return cmd
}

// An edit is the command line of "weaver set".
type edit struct {
	given       install.Options
	unset       []string
	removePeers []string
}

func editOf(flags *pflag.FlagSet, peers []string) edit {
	// newSet defines both flags.
	unset, _ := flags.GetStringSlice("unset")
	removePeers, _ := flags.GetStringSlice("remove-peer")

	return edit{given: givenOptions(flags, peers), unset: unset, removePeers: removePeers}
}

func (e edit) changesPeers() bool { return len(e.given.Peers) > 0 || len(e.removePeers) > 0 }

func (e edit) isEmpty() bool {
	return len(e.given.Flags) == 0 && len(e.unset) == 0 && !e.changesPeers()
}

var errNotInstalled = errors.New(`the service is not installed; run "weaver install" first`)

func setService(ctx context.Context, out io.Writer, e edit, force bool) error {
	unlock, err := install.Lock()
	if errors.Is(err, systemdunit.ErrNoSystemd) {
		return fmt.Errorf(`%w; change the flags of "weaver launch" instead`, err)
	}
	if err != nil {
		return err
	}
	defer unlock()

	c, err := beginChange(ctx, out, force)
	if err != nil {
		return err
	}
	if !isInstalled(c.service, c.old) {
		return errNotInstalled
	}

	c.next, err = e.apply(c.old, c.currentPeers())
	if err != nil {
		return err
	}
	c.newSettings = true
	c.newPeers = e.changesPeers()

	if !c.service.Running && !c.service.Failed {
		return c.saveOnly(ctx)
	}
	return c.apply(ctx)
}

// apply returns the edited configuration. peers are the peers that the daemon connects to now.
func (e edit) apply(old serviceConfig, peers []string) (s serviceConfig, err error) {
	s = serviceConfig{file: old.file, options: old.options.Clone()}

	unset, err := e.unsetNames(old.options)
	if err != nil {
		return s, err
	}
	for _, name := range unset {
		delete(s.options.Flags, name)
	}

	// The password has three sources, and a change of any of them replaces all three.
	newPassword := hasPasswordFlag(e.given)
	if e.given.Has("password") && !newPassword {
		return s, errors.New("--password is empty")
	}
	if newPassword || slices.Contains(unset, "password") || slices.Contains(unset, "password-file") {
		s.file = s.file.WithoutPassword()
		delete(s.options.Flags, "password")
		delete(s.options.Flags, "password-file")
	}

	for name, words := range e.given.Flags {
		s.options.Flags[name] = words
	}

	// As in "weaver install", the default is pake. A password that was set by hand keeps the default of launch.
	hadPassword := len(old.passwords()) > 0
	if (newPassword && !hadPassword) || (hadPassword && slices.Contains(unset, "min-security")) {
		s.requirePAKE()
	}

	if e.changesPeers() {
		s.options.Peers, err = e.editPeers(peers, old.options.Peers)
		if err != nil {
			return s, err
		}
	}

	s.evaluate()
	if s.invalid != nil {
		return s, s.invalid
	}

	if newPassword {
		s.placePassword()
	}
	if hadPassword || hasPasswordFlag(old.options) {
		return s, s.checkPassword()
	}
	return s, nil
}

// unsetNames returns the names in --unset. A name may be unknown if the settings have it, as after a typo.
func (e edit) unsetNames(installed install.Options) (names []string, err error) {
	known := flagNames(newLaunch().Flags())

	for _, text := range input.List(e.unset...) {
		name := strings.TrimLeft(text, "-")
		if !installed.Has(name) {
			name = strings.ToLower(name)
		}

		if !installed.Has(name) && !slices.Contains(known, name) {
			if match := userinput.Closest(name, known); match != "" {
				return nil, fmt.Errorf("--unset: unknown flag %q; did you mean %q?", text, match)
			}
			return nil, fmt.Errorf(`--unset: unknown flag %q; "weaver set" shows the settings`, text)
		}
		if e.given.Has(name) {
			return nil, fmt.Errorf("--%s and --unset %s contradict each other", name, name)
		}
		names = append(names, name)
	}

	return names, nil
}

// editPeers removes and adds peers. saved are the peers in the settings file, which the daemon may have
// been told to forget.
func (e edit) editPeers(current, saved []string) ([]string, error) {
	peers := canonicalPeers(current)

	for _, p := range canonicalPeers(input.List(e.removePeers...)) {
		if !slices.Contains(peers, p) && !slices.Contains(canonicalPeers(saved), p) {
			return nil, fmt.Errorf("--remove-peer: %q is not among the peers (%s)", p, install.Abridge(peers))
		}
		peers = slices.DeleteFunc(peers, func(other string) bool { return other == p })
	}

	for _, p := range canonicalPeers(e.given.Peers) {
		if !slices.Contains(peers, p) {
			peers = append(peers, p)
		}
	}

	return peers, nil
}

// canonicalPeers returns peers in the form in which the daemon reports them. Invalid addresses stay as they are.
func canonicalPeers(peers []string) (list []string) {
	for _, text := range input.List(peers...) {
		if target, err := input.Target(text); err == nil {
			text = target
		}
		list = append(list, text)
	}
	return list
}

// shownSettings is the output of "weaver set --json".
type shownSettings struct {
	Flags        []string `json:"flags"`
	Peers        []string `json:"peers"`
	Password     bool     `json:"password"`
	PasswordFile string   `json:"passwordFile,omitempty"`
}

// showSettings prints the installed settings. It fails afterwards if they are not in effect.
func showSettings(ctx context.Context, out io.Writer, asJSON bool) error {
	c, err := beginChange(ctx, out, false)
	if err != nil {
		return err
	}
	if !isInstalled(c.service, c.old) {
		return errNotInstalled
	}

	shown := shownSettings{
		Flags:        append([]string{}, c.old.options.Shown()...),
		Peers:        append([]string{}, c.currentPeers()...),
		Password:     len(c.old.passwords()) > 0,
		PasswordFile: c.old.daemon.Security.File.Path,
	}
	if asJSON {
		err = json.NewEncoder(out).Encode(shown)
	} else {
		_, err = fmt.Fprintf(out, "Flags:\n%sPeers:\n%sPassword: %s\n", indented(shown.Flags), indented(shown.Peers), c.old.passwordSource())
	}

	if !c.service.UsesSettings() {
		return errOverridden
	}
	return errors.Join(err, c.old.invalid)
}

// indented puts each item on a line of its own.
func indented(items []string) string {
	if len(items) == 0 {
		return "  none\n"
	}
	return "  " + strings.Join(items, "\n  ") + "\n"
}
