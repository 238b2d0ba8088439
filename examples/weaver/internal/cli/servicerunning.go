package cli

import (
	"maps"
	"slices"
	"strconv"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// rememberedFlags are the flags whose last value the daemon keeps if they are omitted.
var rememberedFlags = []string{"mode", "mtu", "name"}

// runningOptions returns the options with which the service's daemon was started. They differ from the
// saved options if somebody has edited the settings file since. It returns false if no daemon runs.
func runningOptions(service install.Service, saved install.Options) (install.Options, bool) {
	words, found := service.Arguments()
	if !found {
		return install.Options{}, false
	}
	o := parseOptions(words)

	// The daemon removes --password from its command line, but an undo has to restore that flag.
	if snapshot := service.Snapshot(); snapshot != nil {
		file := systemd.ParseSettings(string(snapshot[systemdunit.EnvironmentFile]))
		if started := optionsOfFile(file); started.Has("password") {
			o.Flags["password"] = started.Flags["password"]
		}
	}

	// Omitting a remembered flag changes nothing, and the package's unit adds --weave-addr by itself.
	for _, name := range append([]string{"weave-addr"}, rememberedFlags...) {
		if !saved.Has(name) {
			delete(o.Flags, name)
		}
	}
	if words := o.Flags["weave-addr"]; len(words) > len(saved.Flags["weave-addr"]) {
		o.Flags["weave-addr"] = words[1:]
	}

	return o, true
}

// rememberedValues returns the words that restore the values of a daemon, for those remembered flags
// that other options set.
func rememberedValues(r api.Report, other install.Options) map[string][]string {
	values := map[string]string{
		"mode": r.Bridge.Mode,
		"mtu":  strconv.Itoa(r.Bridge.MTU),
		"name": r.Router.Name.String(),
	}

	words := map[string][]string{}
	for _, name := range rememberedFlags {
		if other.Has(name) {
			words[name] = []string{"--" + name + "=" + values[name]}
		}
	}
	return words
}

// currentPeers returns the peers that the old daemon connects to, after any connect and forget,
// followed by the peers that have been added to the settings file since its start.
func (c *serviceChange) currentPeers() []string {
	if c.before == nil {
		return c.old.daemon.Peers
	}

	peers := slices.Clone(c.before.Targets)
	for _, p := range canonicalPeers(c.old.options.Peers) {
		if !slices.Contains(peers, p) && !slices.Contains(canonicalPeers(c.running.Peers), p) {
			peers = append(peers, p)
		}
	}
	return peers
}

// restoringSettings returns the settings file with which an undo starts the daemon, or nil if no daemon
// was running. The old file may have been edited since the daemon's start, and it may omit a remembered
// flag, which would then keep the value of the failed trial.
func (c *serviceChange) restoringSettings() []install.File {
	if c.before == nil {
		return nil
	}

	o := c.running.Clone()
	maps.Copy(o.Flags, rememberedValues(*c.before, c.next.options))

	file := c.old.file
	if c.old.malformed {
		file.Rest = ""
	}
	text, err := file.With(o.Words(), o.Peers)
	if err != nil {
		return nil
	}
	return []install.File{settingsFile(text)}
}
