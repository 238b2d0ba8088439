package cli

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

// pathFlags are the flags of launch whose value is a path that may be relative.
var pathFlags = strings.Fields("db-prefix import network-policies password-file plugin-mesh-socket resolv-conf tlscacert tlscert tlskey")

// serviceConfig is a configuration of the service: the installed configuration, the configuration that
// the daemon has started with, or the configuration that a command is about to install. See [merge].
type serviceConfig struct {
	dropIns []string         // the variables that drop-ins of the unit add
	file    systemd.Settings // supplies the variables and comments of the settings file
	options install.Options  // the content of WEAVER_FLAGS and PEERS

	effective install.Options   // includes the file of --config, and omits the flags that have their default
	origins   map[string]origin // by the name of the flag, or peersKey
	daemon    launch.Config     // if invalid is set, it has only the valid values
	invalid   error             // why the daemon would reject the configuration

	// These fields are set by installedConfig.
	malformed  bool // systemd would not read the settings file as its author intended
	overridden bool // a drop-in replaces the options

	// password is the text to write to install.PasswordFile, if any.
	password string
}

// installedConfig returns the configuration in the service's settings file. A mistake in the file is no
// error; see the field invalid.
func installedConfig(service install.Service) (serviceConfig, error) {
	file, err := systemd.ReadSettings(systemdunit.EnvironmentFile)
	if err != nil {
		return serviceConfig{}, err
	}

	dropIns, hasOptions := systemd.OtherVariables(systemdunit.EnvironmentFile, service.Env, service.EnvFiles)
	s := merge(sources{dropIns: dropIns, file: file})

	s.overridden = hasOptions || !service.UsesSettings()
	if s.overridden {
		s.invalid = nil // the options do not count
	}

	// This error names the line, and explains the other errors, such as a missing password.
	if err := systemd.CheckEnvironmentFile(systemdunit.EnvironmentFile); err != nil {
		s.invalid = err
		s.malformed = true
	} else if s.invalid != nil {
		s.invalid = fmt.Errorf("%s: %w", systemdunit.EnvironmentFile, s.invalid)
	}
	return s, nil
}

// with returns the installed configuration s after some changes.
func (s serviceConfig) with(layers ...layer) serviceConfig {
	return merge(sources{dropIns: s.dropIns, file: s.file, layers: layers})
}

// withOptions returns the installed configuration s with other flags and peers.
func (s serviceConfig) withOptions(o install.Options) serviceConfig {
	s.file.Flags = o.Words()
	s.file.Peers = o.Peers
	return s.with()
}

// startedWith returns the configuration of the running daemon when it took its snapshot. It has the
// passwords that the password file holds now, because the daemon follows that file.
func startedWith(service install.Service, snapshot install.Snapshot) serviceConfig {
	file := systemd.ParseSettings(string(snapshot[systemdunit.EnvironmentFile]))
	return merge(sources{dropIns: service.Environment(), file: file, snapshot: snapshot})
}

// commandConfig returns the configuration of a daemon that does not use the settings file. words are the
// arguments of launch, and env holds variables in the form NAME=value.
func commandConfig(words, env []string) serviceConfig {
	return merge(sources{dropIns: env, file: systemd.Settings{Flags: words}})
}

// isInstalled reports whether somebody has set up the service. The packages ship a unit that is neither
// enabled nor configured.
func isInstalled(service install.Service, s serviceConfig) bool {
	return service.File != "" && (service.Enabled || service.Running || !s.options.IsEmpty())
}

// sameDaemon reports whether two valid configurations mean the same, however they are spelled.
func (s serviceConfig) sameDaemon(other serviceConfig) bool {
	if s.invalid != nil || other.invalid != nil {
		return false
	}

	a, b := s.daemon, other.daemon
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn} {
		if a.Log.Enabled(context.Background(), level) != b.Log.Enabled(context.Background(), level) {
			return false
		}
	}
	if !samePeers(a.Peers, b.Peers, a.Port) || s.level() != other.level() {
		return false
	}

	// These fields have been compared, or follow from other fields.
	for _, c := range []*launch.Config{&a, &b} {
		c.Log = nil
		c.Peers = nil
		c.Gaps = nil
		c.PasswordSlips = nil
		c.MinSecurity = ""
		c.Kubernetes.Cluster = nil
		c.Security.Contents = passwordfile.Contents{}
	}
	return reflect.DeepEqual(a, b)
}

// runsAs reports whether a daemon that has started with s would stay as it is in a restart with next.
func (s serviceConfig) runsAs(next serviceConfig) bool {
	// The daemon keeps the values of rememberedFlags if they are omitted.
	next.daemon.Mode = cmp.Or(next.daemon.Mode, s.daemon.Mode)
	next.daemon.MTU = cmp.Or(next.daemon.MTU, s.daemon.MTU)
	next.daemon.Name = cmp.Or(next.daemon.Name, s.daemon.Name)

	return s.sameDaemon(next)
}

// samePeers reports whether two lists name the same peers, in any order.
func samePeers(a, b []string, port uint16) bool {
	set := func(peers []string) map[string]bool {
		addresses := map[string]bool{}
		for _, p := range canonicalPeers(peers) {
			addresses[addPort(p, port)] = true
		}
		return addresses
	}
	return maps.Equal(set(a), set(b))
}

// givenOptions returns the peers and the flags of launch on a command line, translated for a daemon that
// has another working directory.
func givenOptions(flags *pflag.FlagSet, peers []string) (install.Options, error) {
	// The translation splits the peers and completes the paths, which would hide the cause.
	if err := checkPasted(flags, peers); err != nil {
		return install.Options{}, err
	}

	ofLaunch := newLaunchFlags()
	return optionsOf(flags, peers, func(flag *pflag.Flag) bool { return ofLaunch.Lookup(flag.Name) != nil }), nil
}

// optionsOf returns the peers, and those flags that were set and that keep accepts.
func optionsOf(flags *pflag.FlagSet, peers []string, keep func(*pflag.Flag) bool) install.Options {
	o := install.Options{Flags: map[string][]string{}, Peers: input.List(peers...)}
	flags.Visit(func(flag *pflag.Flag) {
		if keep(flag) {
			o.Flags[flag.Name] = serviceWords(flag)
		}
	})
	return o
}

// serviceWords returns the words that pass a flag on to the service.
func serviceWords(flag *pflag.Flag) (words []string) {
	name := "--" + flag.Name
	if list, ok := flag.Value.(pflag.SliceValue); ok {
		for _, element := range list.GetSlice() {
			words = append(words, name+"="+element)
		}
		return words
	}

	value := flag.Value.String()
	if flag.Value.Type() == "bool" && value == "true" {
		return []string{name}
	}

	isPath := slices.Contains(pathFlags, flag.Name)
	if flag.Name == "import" && input.Trim(value) == weavenet.ImportAuto {
		isPath = false
	}
	if isPath {
		value = absolutePath(value)
	}
	return []string{name + "=" + value}
}

// absolutePath resolves a relative path. An empty value stays empty.
func absolutePath(value string) string {
	path := input.Trim(value)
	if path == "" || filepath.IsAbs(path) {
		return value
	}

	resolved, err := filepath.Abs(path)
	if err != nil {
		return value // the working directory is gone, so opening the file fails too
	}
	if strings.HasSuffix(path, "/") { // in --db-prefix, the slash separates a directory from the file names
		resolved += "/"
	}
	return resolved
}

// shellWords joins words, and quotes them where a shell needs that.
func shellWords(words []string) string {
	words = slices.Clone(words)
	for i, word := range words {
		if strings.ContainsAny(word, " \"'\\$`&|;<>()*?[#") {
			words[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}
