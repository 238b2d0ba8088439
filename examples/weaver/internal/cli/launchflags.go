package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/internal/textfile"
)

const maxPasswordFile = 4 << 10

// launchFlags are the daemon's flags together with --password-file.
type launchFlags struct {
	*pflag.FlagSet
	daemon launch.Flags
}

// addLaunchFlags defines the flags of launch in set.
func addLaunchFlags(set *pflag.FlagSet) *launchFlags {
	f := &launchFlags{FlagSet: set}
	f.daemon.Register(set)
	set.String("password-file", "", "read the password from this file, which keeps it out of the process list")
	return f
}

// parseLaunchFlags parses arguments that are passed on to launch by another command.
func parseLaunchFlags(args []string) (*launchFlags, error) {
	f := addLaunchFlags(pflag.NewFlagSet("launch", pflag.ContinueOnError))
	acceptYesAndNo(f.FlagSet)
	if err := checkBooleans(f.FlagSet, args); err != nil {
		return nil, err
	}
	return f, f.Parse(args)
}

// config returns the daemon's configuration. The error lists every invalid value.
func (f *launchFlags) config(peers []string) (launch.Config, error) {
	errPassword := f.loadPassword()
	c, err := f.daemon.Config(version, peers)
	return c, errors.Join(errPassword, err)
}

// loadPassword sets --password from --password-file, if that flag was given.
func (f *launchFlags) loadPassword() error {
	if !f.Changed("password-file") {
		return nil
	}
	if f.Lookup("password").Value.String() != "" {
		return errors.New("--password and --password-file cannot be combined")
	}
	password, err := readPassword(f.Lookup("password-file").Value.String())
	if err != nil {
		return err
	}
	return f.Set("password", password)
}

// readPassword returns the contents of a password file without trailing newlines, as the shell's
// $(cat FILE) would. An empty name or file is an error, since it would turn encryption off.
func readPassword(path string) (string, error) {
	if strings.TrimSpace(path) == "" {
		return "", errors.New("--password-file: the file name is empty")
	}
	text, err := textfile.Read(path, maxPasswordFile)
	if err != nil {
		return "", fmt.Errorf("--password-file: %w", err)
	}
	if strings.TrimSpace(string(text)) == "" {
		return "", fmt.Errorf("--password-file: %s is empty", path)
	}
	return strings.TrimRight(string(text), "\n"), nil
}
