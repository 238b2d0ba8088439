package cli

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/moby/moby/client"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
)

// An origin tells the user where a value comes from. It is one of these constants, or the path of a file.
type origin string

const (
	fromDefault     origin = "default"
	fromDropIn      origin = "drop-in"
	fromSettings    origin = systemdunit.EnvironmentFile
	fromDaemon      origin = "running daemon"
	fromWeaveNet    origin = "inherited from Weave Net"
	fromEnvironment origin = "$" + protection.PasswordVariable
	fromCommandLine origin = "command line"
)

// sources are the places that the service's settings come from. Later sources override earlier sources:
//
//  1. WEAVE_PASSWORD in a drop-in of the unit
//  2. WEAVE_PASSWORD in the settings file
//  3. the YAML file that WEAVER_FLAGS names with --config
//  4. WEAVER_FLAGS and PEERS in the settings file
//  5. the peers of the running daemon, after connect and forget
//  6. the command: its $WEAVE_PASSWORD, its --config, and its command line
type sources struct {
	dropIns  []string // variables, in the form NAME=value
	file     systemd.Settings
	snapshot install.Snapshot // unless it is nil, the YAML file is read from here instead of from the disk
	layers   []layer          // the daemon and the command
}

// A layer is a source whose flags and peers go into the settings file.
type layer struct {
	origin    origin
	options   install.Options
	unset     []string // the names of flags to remove
	setsPeers bool     // the peers replace the earlier peers, even if there are none
}

// merge combines the sources of the service's settings, and notes the origin of each value. It changes
// nothing on the host. A mistake in the settings is no error; see the field invalid.
func merge(src sources) serviceConfig {
	s := serviceConfig{dropIns: src.dropIns, file: src.file, options: optionsOfFile(src.file), origins: map[string]origin{}}

	s.note(fromSettings, s.options)
	for _, l := range src.layers {
		s.add(l)
	}

	// From here on, the options are read as the daemon would read them.
	cmd := &cobra.Command{Use: "launch"}
	flags := addLaunchFlags(cmd.Flags())
	flags.reader.Env = append([]string{}, slices.Concat(s.dropIns, s.file.Env)...) // nil would mean the user's variables
	errs := parseEach(cmd, s.options.Words())

	peers := s.options.Peers
	if s.options.Has(configFlag) {
		read := textfile.Read
		if src.snapshot != nil {
			read = src.snapshot.Read
		}

		path := s.options.Value(configFlag)
		listed, err := loadConfig(flags.FlagSet, path, read)
		errs = append(errs, err)

		inherited := optionsOf(flags.FlagSet, nil, func(flag *pflag.Flag) bool { return !s.options.Has(flag.Name) })
		if len(peers) == 0 {
			peers = listed
			inherited.Peers = listed
		}
		s.note(origin(path), inherited)
	}
	s.effective = optionsOf(flags.FlagSet, peers, func(flag *pflag.Flag) bool { return flag.Value.String() != flag.DefValue })

	if !hasPasswordFlag(s.effective) && flags.reader.Getenv(protection.PasswordVariable) != "" {
		s.origins["password"] = fromDropIn
		if s.file.Password != "" {
			s.origins["password"] = fromSettings
		}
	}

	var err error
	s.daemon, err = flags.config(peers)
	s.daemon.Docker.API = cmp.Or(s.daemon.Docker.API, flags.reader.Getenv(client.EnvOverrideHost), client.DefaultDockerHost)

	s.invalid = errors.Join(errs...)
	if s.invalid == nil && err == nil {
		err = s.daemon.Validate()
	}
	s.invalid = errors.Join(s.invalid, err)
	return s
}

// add applies a layer to the options.
func (s *serviceConfig) add(l layer) {
	// A password can be set in three ways, and a change of any of them replaces all three.
	unset := l.unset
	if hasPasswordFlag(l.options) || slices.ContainsFunc(unset, isPasswordFlag) {
		unset = slices.Concat(unset, []string{"password", "password-file"})
		s.file = s.file.WithoutPassword()
	}
	for _, name := range unset {
		delete(s.options.Flags, name)
		delete(s.origins, name)
	}

	given := l.options.Clone()
	maps.Copy(s.options.Flags, given.Flags)

	if l.setsPeers || len(given.Peers) > 0 {
		s.options.Peers = given.Peers
		s.origins[peersKey] = l.origin
	}
	s.note(l.origin, given)
}

// note records the origin of some options.
func (s *serviceConfig) note(from origin, o install.Options) {
	for name := range o.Flags {
		s.origins[name] = from
	}
	if len(o.Peers) > 0 {
		s.origins[peersKey] = from
	}
}

// parseEach parses flags one by one, so that a typo does not hide where the daemon's files are.
func parseEach(cmd *cobra.Command, words []string) (errs []error) {
	cmd.Flags().String(configFlag, "", "")
	explainUsageErrors(cmd)
	acceptYesAndNo(cmd.Flags())

	for _, word := range words {
		if err := cmd.ParseFlags([]string{word}); err != nil {
			errs = append(errs, cmd.FlagErrorFunc()(cmd, err))
		}
	}
	return errs
}

// optionsOfFile returns the flags and peers of a settings file.
func optionsOfFile(file systemd.Settings) install.Options {
	o := parseOptions(file.Flags)

	// PEERS is parsed by itself, so that its first word is not taken for the value of an unknown flag.
	more := parseOptions(file.Peers)
	o.Peers = append(o.Peers, more.Peers...)
	for name, words := range more.Flags {
		o.Flags[name] = append(o.Flags[name], words...)
	}
	return o
}

func parseOptions(words []string) install.Options {
	return install.ParseOptions(words, newLaunch().Flags())
}

func oneFlag(name, value string) install.Options {
	return install.Options{Flags: map[string][]string{name: {"--" + name + "=" + value}}}
}

func isPasswordFlag(name string) bool { return name == "password" || name == "password-file" }

// hasPasswordFlag reports whether options name a password.
func hasPasswordFlag(o install.Options) bool {
	return o.Has("password-file") || o.Value("password") != ""
}
