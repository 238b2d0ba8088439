package cli

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/internal/feature/systemd"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

// launchFlags are the daemon's flags together with --password-file.
type launchFlags struct {
	*pflag.FlagSet
	reader *userinput.FlagSet // its Read method sets daemon
	daemon launch.Config
	secret string // the add-on's mounted Secret, which applies unless a flag gives the password
}

// addLaunchFlags defines the flags of launch in set.
func addLaunchFlags(set *pflag.FlagSet) *launchFlags {
	flags := &userinput.FlagSet{FlagSet: set}
	f := &launchFlags{FlagSet: set, reader: flags}
	f.daemon.AddFlags(flags)
	set.String("password-file", "", "read passwords from this file, one per line, and follow its changes; the first is used for dialling")
	return f
}

// newLaunchFlags returns the flags of launch without a command.
func newLaunchFlags() *launchFlags {
	f := addLaunchFlags(pflag.NewFlagSet("launch", pflag.ContinueOnError))
	acceptYesAndNo(f.FlagSet)
	return f
}

// parseLaunchFlags parses arguments that are passed on to launch by another command.
func parseLaunchFlags(args []string) (*launchFlags, error) {
	f := newLaunchFlags()
	if err := checkBooleans(f.FlagSet, args); err != nil {
		return nil, err
	}
	return f, f.Parse(args)
}

// config returns the daemon's configuration. The error lists every invalid value.
func (f *launchFlags) config(peers []string) (launch.Config, error) {
	errPasted := checkPasted(f.FlagSet, peers)
	file, contents, errPassword := f.loadPassword()
	c, err := f.values(peers)
	if len(contents.Listed) > 0 {
		c.UsePasswordFile(file, contents)
	}

	if errPasted != nil { // it causes the other errors, which might quote a password
		return c, errPasted
	}
	return c, errors.Join(errPassword, err)
}

// checkPasted returns an error if a value or a peer has a character that only looks like a space, a hyphen or a quote.
func checkPasted(flags *pflag.FlagSet, peers []string) error {
	var errs []error
	flags.Visit(func(flag *pflag.Flag) {
		values := []string{flag.Value.String()}
		if list, ok := flag.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}

		for _, value := range values {
			if err := userinput.CheckValue(flag.Name, value); err != nil {
				errs = append(errs, fmt.Errorf("--%s: %w", flag.Name, err))
			}
		}
	})

	for _, word := range peers {
		if err := userinput.CheckPeers(word); err != nil {
			errs = append(errs, fmt.Errorf("peers: %w", err))
		}
	}
	return errors.Join(errs...)
}

// values is like config, but does not read the password file.
func (f *launchFlags) values(peers []string) (launch.Config, error) {
	err := f.reader.Read()
	c := f.daemon
	c.Version, c.Systemd = version, systemd.FromEnvironment()
	c.Gaps = slices.Concat(c.Gaps, c.ControlGaps(), c.Docker.Gaps())
	for _, p := range input.List(peers...) {
		target, invalid := input.Target(p)
		c.Peers, err = append(c.Peers, target), errors.Join(err, invalid)
	}
	return c, err
}

// loadPassword reads the password file, if there is one, and sets --password to its first password.
func (f *launchFlags) loadPassword() (file passwordfile.File, c passwordfile.Contents, err error) {
	switch {
	case f.Changed("password-file") && f.Lookup("password").Value.String() != "":
		return file, c, errors.New("--password and --password-file cannot be combined")
	case f.Changed("password-file"):
		file.Path = f.Lookup("password-file").Value.String()
	case f.secret != "" && !f.Changed("password"):
		file = passwordfile.File{Path: f.secret, Secret: true}
	default:
		return file, c, nil
	}
	if c, err = file.Read(); err != nil {
		return file, c, fmt.Errorf("--password-file: %w", err)
	}
	return file, c, f.Set("password", c.Listed[0])
}
