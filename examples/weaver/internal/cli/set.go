package cli

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/internal/format/input"
)

func newSet() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set [PEER...]",
		Short: "Show or change the settings of the service",
		Long: `Change the named flags of the service, add the named peers, and keep everything else. The command
takes the flags of "weaver launch". Without arguments, it shows the settings and their sources, in a form
that "weaver install --config" accepts.

If the settings or the executable differ from the running daemon's, it restarts the daemon while containers
stay attached. It refuses or undoes a change that cuts the host off. If the service is stopped, it only
saves the settings.`,
		Example: `  weaver set
  weaver set --spoof-guard --expose
  weaver set --unset expose --dry-run
  weaver set host3 --remove-peer host2`,
	}
	mode := addServiceFlags(cmd, "show the settings, or the result of a change, as JSON")
	cmd.Flags().StringSlice("unset", nil, "remove the flags with these names from the settings")
	cmd.Flags().StringSlice("remove-peer", nil, "remove these peers")

	cmd.RunE = func(cmd *cobra.Command, peers []string) error {
		e, err := editOf(cmd.Flags(), peers)
		if err != nil {
			return err
		}
		if e.isEmpty() {
			return showSettings(cmd.Context(), cmd.OutOrStdout(), mode.asJSON)
		}

		err = changeService(cmd, *mode, e.choose)
		if errors.Is(err, systemdunit.ErrNoSystemd) {
			return fmt.Errorf(`%w; change the flags of "weaver launch" instead`, err)
		}
		return err
	}
	addHelpAll(cmd)

	return cmd
}

// An edit is the command line of "weaver set".
type edit struct {
	given       install.Options
	unset       []string
	removePeers []string
	lab         bool // see inLab
}

func editOf(flags *pflag.FlagSet, peers []string) (e edit, err error) {
	// newSet defines both flags.
	e.unset, _ = flags.GetStringSlice("unset")
	e.removePeers, _ = flags.GetStringSlice("remove-peer")

	e.lab = inLab()
	e.given, err = givenOptions(flags, peers)
	return e, err
}

func (e edit) isEmpty() bool {
	return e.given.IsEmpty() && len(e.unset) == 0 && len(e.removePeers) == 0
}

var errNotInstalled = errors.New(`the service is not installed; run "weaver install" first`)

// choose sets the next configuration of a change to the old configuration with the edit.
func (e edit) choose(c *serviceChange) (err error) {
	old := c.old
	switch {
	case !isInstalled(c.service, old):
		return errNotInstalled
	case old.malformed: // rewriting the file would lose whatever was misread
		return fmt.Errorf("%w; correct the file with an editor first", old.invalid)
	case e.given.Has("password") && !hasPasswordFlag(e.given):
		return errors.New("--password is empty")
	}

	command := layer{origin: fromCommandLine, options: install.Options{Flags: e.given.Flags}}
	command.unset, err = e.unsetNames(old.options)
	if err != nil {
		return err
	}
	if e.changesPeers(c.currentPeers(), old.daemon.Port) || e.changesPeers(old.effective.Peers, old.daemon.Port) {
		command.setsPeers = true
		command.options.Peers, err = e.editPeers(c.out, c.currentPeers(), old.options.Peers, old.daemon.Port)
		if err != nil {
			return err
		}
	}

	if e.lab {
		old.file = old.file.WithLab(true)
	}
	c.next = old.with(command)
	c.newSettings = true
	c.newPeers = command.setsPeers

	// A level is stored even if it is the default, because the default differs after a rollback to 0.9.
	addsLevel := e.given.Has("min-security") && !old.options.Has("min-security")
	c.editsFile = addsLevel || slices.ContainsFunc(command.unset, old.options.Has)

	if c.next.invalid != nil && old.invalid != nil {
		return fmt.Errorf("%w; %s already has a mistake, which --unset can remove", c.next.invalid, systemdunit.EnvironmentFile)
	}
	if c.next.invalid != nil {
		return c.next.invalid
	}
	for _, name := range command.unset {
		if from := c.next.origins[name]; from != "" && from == origin(c.next.options.Value(configFlag)) {
			return fmt.Errorf("--unset %s: the flag comes from %s; remove it there, or give it another value", name, from)
		}
	}

	if hasPasswordFlag(e.given) {
		c.next.placePassword()
	}
	return c.checkPasswords()
}

// changesPeers reports whether the edit removes any peer, or adds a peer that a list lacks.
func (e edit) changesPeers(peers []string, port uint16) bool {
	return len(e.removePeers) > 0 || !samePeers(peers, slices.Concat(peers, e.given.Peers), port)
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
func (e edit) editPeers(out io.Writer, current, saved []string, port uint16) ([]string, error) {
	peers := canonicalPeers(current)
	equals := func(p string) func(string) bool {
		return func(other string) bool { return addPort(other, port) == addPort(p, port) }
	}

	for _, p := range canonicalPeers(e.removePeers) {
		if !slices.ContainsFunc(slices.Concat(peers, canonicalPeers(saved)), equals(p)) {
			// This may be a typo, but it is also what each repetition of the command finds.
			fmt.Fprintf(out, "Warning: %q is not among the peers (%s).\n", p, install.Abridge(peers))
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
