package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/moby/client"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh"
)

// pathFlags are the flags of launch whose value is a path that may be relative.
var pathFlags = strings.Fields("db-prefix import network-policies password-file plugin-mesh-socket resolv-conf tlscacert tlscert tlskey")

// serviceConfig is a configuration of the service: either the installed one, or the one that a command
// is about to install.
type serviceConfig struct {
	file    systemd.Settings // supplies the variables and comments of the settings file
	options install.Options
	unitEnv []string // the variables that drop-ins of the unit add

	// These fields are set by installedConfig.
	malformed  bool // systemd would not read the settings file as its author intended
	overridden bool // a drop-in replaces the options

	// These fields are set by evaluate.
	daemon    launch.Config   // if invalid is set, it has only the valid values
	effective install.Options // includes the file of --config, and omits the flags that have their default
	invalid   error           // why the daemon would reject the configuration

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

	unitEnv, hasOptions := systemd.OtherVariables(systemdunit.EnvironmentFile, service.Env, service.EnvFiles)
	s := configOf(file, unitEnv)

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

// configOf returns the configuration that a settings file describes.
func configOf(file systemd.Settings, unitEnv []string) serviceConfig {
	s := serviceConfig{file: file, options: parseOptions(file.Flags), unitEnv: unitEnv}

	// PEERS is parsed by itself, so that its first word is not taken for the value of an unknown flag.
	more := parseOptions(file.Peers)
	s.options.Peers = append(s.options.Peers, more.Peers...)
	for name, words := range more.Flags {
		s.options.Flags[name] = append(s.options.Flags[name], words...)
	}

	s.evaluate()
	return s
}

func parseOptions(words []string) install.Options {
	return install.ParseOptions(words, newLaunch().Flags())
}

// isInstalled reports whether somebody has set up the service. The packages ship a unit that is neither
// enabled nor configured.
func isInstalled(service install.Service, s serviceConfig) bool {
	configured := len(s.options.Flags) > 0 || len(s.options.Peers) > 0
	return service.File != "" && (service.Enabled || service.Running || configured)
}

// evaluate reads the options as the service's daemon would, which has the variables of the settings
// file instead of the user's environment.
func (s *serviceConfig) evaluate() {
	cmd := newLaunchWith(func(_ *cobra.Command, f *launchFlags, peers []string) (err error) {
		f.reader.Env = append([]string{}, slices.Concat(s.unitEnv, s.file.Env)...)

		s.effective = optionsOf(f.FlagSet, peers, func(flag *pflag.Flag) bool { return flag.Value.String() != flag.DefValue })
		s.daemon, err = f.config(peers)
		s.daemon.Docker.API = cmp.Or(s.daemon.Docker.API, f.reader.Getenv(client.EnvOverrideHost), client.DefaultDockerHost)

		if err != nil {
			return err
		}
		return s.daemon.Validate()
	})
	explainUsageErrors(cmd)
	acceptYesAndNo(cmd.Flags())

	// The flags are parsed one by one, so that a typo does not hide where the daemon's files are.
	var errs []error
	for _, word := range s.options.Words() {
		if err := cmd.ParseFlags([]string{word}); err != nil {
			errs = append(errs, cmd.FlagErrorFunc()(cmd, err))
		}
	}
	errs = append(errs, cmd.RunE(cmd, s.options.Peers))

	s.invalid = errors.Join(errs...)
}

// givenOptions returns the peers and the flags of launch on a command line, translated for a daemon that
// has another working directory.
func givenOptions(flags *pflag.FlagSet, peers []string) install.Options {
	ofLaunch := newLaunchFlags()
	return optionsOf(flags, peers, func(flag *pflag.Flag) bool { return ofLaunch.Lookup(flag.Name) != nil })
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

// hasPasswordFlag reports whether options name a password.
func hasPasswordFlag(o install.Options) bool {
	return o.Has("password-file") || o.Value("password") != ""
}

// requirePAKE sets --min-security pake, unless the options have a value for that flag.
func (s *serviceConfig) requirePAKE() {
	const name = "min-security"
	if input.Trim(s.options.Value(name)) == "" {
		s.options.Flags[name] = []string{"--" + name + "=" + string(mesh.SecurityPAKE)}
	}
}

// checkPassword returns an error if the daemon would have no password although nobody has asked for that.
func (s serviceConfig) checkPassword() error {
	if len(s.daemon.Password) > 0 || s.daemon.MinSecurity == mesh.SecurityNone {
		return nil
	}
	if _, err := os.Stat(install.PasswordFile); err == nil {
		return fmt.Errorf("the service needs a password; pass --password-file %s to keep this host's password", install.PasswordFile)
	}
	return errors.New("the service needs a password; pass --password-file FILE, or --min-security none to let anyone join and read the traffic")
}

// placePassword decides where the service finds a password from the command line. A file below /etc is
// used in place, because the administrator or a configuration tool may go on editing it. Any other file
// might be deleted, or be unavailable at boot.
func (s *serviceConfig) placePassword() {
	source := s.daemon.Security
	path := filepath.Clean(source.File.Path)

	switch {
	case source.File.Path == "":
		s.password = passwordfile.Format([]string{string(s.daemon.Password)})
	case strings.HasPrefix(path, "/etc/") || path == install.PasswordFile:
	case len(source.Contents.Former) > 0: // this is the whole text, which older peers take as one password
		s.password = source.Contents.Former[0] + "\n"
	default:
		s.password = passwordfile.Format(source.Contents.Listed)
	}

	if s.password != "" {
		path = install.PasswordFile
	}
	delete(s.options.Flags, "password")
	s.options.Flags["password-file"] = []string{"--password-file=" + path}
}

// passwords returns the passwords that the daemon accepts, beginning with the password that it dials with.
func (s serviceConfig) passwords() []string {
	if listed := s.daemon.Security.Contents.Listed; len(listed) > 0 {
		return listed
	}
	if len(s.daemon.Password) > 0 {
		return []string{string(s.daemon.Password)}
	}
	return nil
}

func (s serviceConfig) credentials() install.Credentials {
	c := install.Credentials{MinSecurity: s.daemon.MinSecurity}
	if len(s.daemon.Password) > 0 {
		c.Passwords = append([][]byte{s.daemon.Password}, s.daemon.MorePasswords...)
	}
	return c
}

// passwordSource says where the daemon finds its password.
func (s serviceConfig) passwordSource() string {
	switch {
	case s.password != "":
		return install.PasswordFile
	case s.daemon.Security.File.Path != "":
		return s.daemon.Security.File.Path
	case len(s.daemon.Password) > 0:
		return "part of the settings"
	case s.invalid != nil:
		return "unknown"
	}
	return "none; traffic is unencrypted"
}

// launchCommand returns the shell command that runs the daemon with the same settings, but with the
// password where the user has put it.
func (s serviceConfig) launchCommand() string {
	o := s.options.Clone()
	if s.password != "" {
		o.Flags["password-file"] = []string{"--password-file=" + cmp.Or(s.daemon.Security.File.Path, "FILE")}
	}
	return shellWords(slices.Concat([]string{"weaver", "launch"}, o.Words(), o.Peers))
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
