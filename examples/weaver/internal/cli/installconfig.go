package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/input"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh"
)

// servicePasswordFile is the service's copy of the password. It is not in /etc, because the unit makes
// /etc read-only, and the daemon rewrites the file when the password is rotated.
const servicePasswordFile = "/var/lib/weaver/password"

// pathFlags are the flags of launch whose value is a path that may be relative.
var pathFlags = strings.Fields("db-prefix import network-policies plugin-mesh-socket resolv-conf tlscacert tlscert tlskey")

// serviceConfig is the command line of "weaver install", translated for a daemon that has neither the
// user's working directory nor the user's environment.
type serviceConfig struct {
	daemon       launch.Config
	flags, peers []string // the flags never contain the password
	passwordFile string   // from which the daemon reads the password; empty if there is no password
	password     string   // the text to write to servicePasswordFile, if any
}

// newServiceConfig validates and translates the command line. It changes nothing on the host.
func newServiceConfig(f *launchFlags, peers []string) (s serviceConfig, err error) {
	hasPassword := f.Changed("password-file") || f.Lookup("password").Value.String() != "" || os.Getenv(core.PasswordVariable) != ""
	if security := f.Lookup("min-security"); hasPassword && (!security.Changed || input.Trim(security.Value.String()) == "") {
		if err := f.Set(security.Name, string(mesh.SecurityPAKE)); err != nil {
			return s, err
		}
	}
	if s.daemon, err = f.config(peers); err != nil {
		return s, err
	}
	if err := s.daemon.Validate(); err != nil {
		return s, err
	}
	if !hasPassword && s.daemon.MinSecurity != mesh.SecurityNone {
		return s, errNoPassword()
	}
	if hasPassword {
		if err := s.placePassword(); err != nil {
			return s, err
		}
		s.flags = []string{"--password-file=" + s.passwordFile}
	}
	f.Visit(func(flag *pflag.Flag) {
		words, failure := serviceWords(flag)
		s.flags, err = append(s.flags, words...), errors.Join(err, failure)
	})
	s.peers = input.List(peers...)
	return s, err
}

func errNoPassword() error {
	remedy := "pass --password-file FILE"
	if _, err := os.Stat(servicePasswordFile); err == nil {
		remedy = "pass --password-file " + servicePasswordFile + " to keep this host's password"
	}
	return fmt.Errorf("the service needs a password; %s, or --min-security none to let anyone join and read the traffic", remedy)
}

// placePassword decides where the service finds its password. A file below /etc is used in place,
// because the administrator or a configuration tool may go on editing it. Any other file might be
// deleted, or be unavailable at boot.
func (s *serviceConfig) placePassword() error {
	s.passwordFile = servicePasswordFile
	source := s.daemon.Security
	if source.File.Path == "" {
		s.password = passwordfile.Format([]string{string(s.daemon.Password)})
		return nil
	}
	path, err := filepath.Abs(source.File.Path)
	switch {
	case err != nil:
		return err
	case strings.HasPrefix(path, "/etc/") || path == servicePasswordFile:
		s.passwordFile = path
	case len(source.Contents.Former) > 0: // this is the whole text, which older peers take as one password
		s.password = source.Contents.Former[0] + "\n"
	default:
		s.password = passwordfile.Format(source.Contents.Listed)
	}
	return nil
}

// replacesPassword reports whether the service has a copy of a password that it would stop dialling with.
// That happens if the user repeats an old command after a rotation.
func (s serviceConfig) replacesPassword() bool {
	old, err := passwordfile.File{Path: servicePasswordFile}.ReadAgain()
	return s.password != "" && err == nil && old.Listed[0] != string(s.daemon.Password)
}

// serviceWords returns the words that pass a flag on to the service.
func serviceWords(flag *pflag.Flag) (words []string, err error) {
	name, value := "--"+flag.Name, flag.Value.String()
	if list, ok := flag.Value.(pflag.SliceValue); ok {
		for _, element := range list.GetSlice() {
			words = append(words, name+"="+element)
		}
		return words, nil
	}
	path := input.Trim(value)
	switch {
	case flag.Name == "config" || flag.Name == "password" || flag.Name == "password-file":
		return nil, nil
	case flag.Value.Type() == "bool" && value == "true":
		return []string{name}, nil
	case flag.Name == "import" && path == weavenet.ImportAuto:
	case slices.Contains(pathFlags, flag.Name) && path != "" && !filepath.IsAbs(path):
		value, err = filepath.Abs(path)
		if strings.HasSuffix(path, "/") { // in --db-prefix, the slash separates a directory from the file names
			value += "/"
		}
	}
	return []string{name + "=" + value}, err
}

// launchCommand returns the shell command that runs the daemon with the same settings, but with the
// password where the user has put it.
func (s serviceConfig) launchCommand() string {
	words := slices.Concat([]string{"weaver", "launch"}, s.flags, s.peers)
	if s.password != "" {
		words[2] = "--password-file=FILE"
		if path := s.daemon.Security.File.Path; path != "" {
			path, _ = filepath.Abs(path) // placePassword has checked it
			words[2] = "--password-file=" + path
		}
	}
	for i, word := range words {
		if strings.ContainsAny(word, " \"'\\$`&|;<>()*?[#") {
			words[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}
