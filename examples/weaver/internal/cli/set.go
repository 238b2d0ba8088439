package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/engine/srvname"
)

func newSet() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set [PEER...]",
		Short: "Show or change the settings of the service",
		Long: `Change the named flags of the service, add the named peers, and keep everything else. The command
takes the flags of "weaver launch". Without arguments, it shows the settings.

It restarts the daemon while containers stay attached, and refuses or undoes a change that cuts the host off.
If the service is stopped, it only saves the settings.`,
		Example: `  weaver set
  weaver set --spoof-guard --expose
  weaver set --unset expose
  weaver set host3 --remove-peer host2`,
	}
	force := addServiceFlags(cmd)
	cmd.Flags().StringSlice("unset", nil, "remove the flags with these names from the settings")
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

	if c.old.malformed { // rewriting the file would lose whatever was misread
		return fmt.Errorf("%w; correct the file with an editor first", c.old.invalid)
	}

	c.next, err = e.apply(c)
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

// apply returns the old configuration of a change with the edit.
func (e edit) apply(c *serviceChange) (s serviceConfig, err error) {
	old := c.old
	s = serviceConfig{file: old.file, options: old.options.Clone(), unitEnv: old.unitEnv}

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
		s.options.Peers, err = e.editPeers(c.currentPeers(), old.options.Peers, old.daemon.Port)
		if err != nil {
			return s, err
		}
	}

	s.evaluate()
	if s.invalid != nil && old.invalid != nil {
		return s, fmt.Errorf("%w; %s already has a mistake, which --unset can remove", s.invalid, systemdunit.EnvironmentFile)
	}
	if s.invalid != nil {
		return s, s.invalid
	}

	if newPassword {
		s.placePassword()
	}
	if c.requiresPassword() && s.checkPassword() != nil {
		return s, errPasswordDropped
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
func (e edit) editPeers(current, saved []string, port uint16) ([]string, error) {
	peers := canonicalPeers(current)
	equals := func(p string) func(string) bool {
		return func(other string) bool { return addPort(other, port) == addPort(p, port) }
	}

	for _, p := range canonicalPeers(e.removePeers) {
		if !slices.ContainsFunc(slices.Concat(peers, canonicalPeers(saved)), equals(p)) {
			return nil, fmt.Errorf("--remove-peer: %q is not among the peers (%s)", p, install.Abridge(peers))
		}
		peers = slices.DeleteFunc(peers, equals(p))
	}

	flags := newLaunchFlags()
	for _, p := range canonicalPeers(e.given.Peers) {
		if name, _, _ := strings.Cut(p, "="); flags.Lookup(name) != nil {
			return nil, fmt.Errorf("peer %q: did you mean --%[1]s? For a host of that name, write %s", p, addPort(name, port))
		}
		if !slices.ContainsFunc(peers, equals(p)) {
			peers = append(peers, p)
		}
	}

	return peers, nil
}

// addPort adds the default port to the address of a peer that has no port, unless it is an SRV name.
func addPort(address string, port uint16) string {
	if _, _, err := net.SplitHostPort(address); err == nil || srvname.Is(address) {
		return address
	}
	return net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(int(port)))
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

	if c.old.overridden {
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
