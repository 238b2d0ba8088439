package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh"
)

// This file predicts whether a daemon would start, and whom it would admit. The rules are in package launch.

// inLab reports whether this command has the variable for test labs. systemd does not pass the command's
// variables on, so "weaver install" and "weaver set" write the variable to the settings file.
func inLab() bool { return os.Getenv(protection.LabVariable) == "1" }

// level returns the weakest level of security that the daemon would admit, whether that level is given,
// inherited from Weave Net, or the default. It is empty if there is neither a level nor a password.
func (s serviceConfig) level() mesh.Security {
	daemon, _ := s.daemon.Secure() // refusal reports the error

	level := cmp.Or(daemon.MinSecurity, daemon.WeaveNet.Level)
	if level == "" && len(daemon.Password) > 0 {
		return mesh.SecurityPAKE
	}
	return level
}

// refusal returns the error with which the daemon would refuse to start on this host.
func (s serviceConfig) refusal() error {
	if s.invalid != nil {
		return s.invalid
	}
	_, err := s.daemon.Secure()
	return err
}

// checkRestart returns an error if the daemon would refuse to start, or if it would lose the neighbours that use
// the legacy handshake.
func (s serviceConfig) checkRestart(ctx context.Context) error {
	if err := s.refusal(); err != nil {
		return err
	}

	running, err := reportOf(ctx, s.daemon)
	if err != nil {
		return nil // no daemon runs, or it is of no use to its neighbours
	}
	return install.CheckHandshakes(running, s.level())
}

// checkProcess is like checkRestart for a unit whose command line does not come from the settings file. It
// assumes that the next daemon gets the arguments and variables of the running daemon, if there is any.
func checkProcess(ctx context.Context, unit install.Service) error {
	words, found := unit.Arguments()
	if !found {
		return nil
	}

	if err := commandConfig(words, unit.Environment()).checkRestart(ctx); err != nil {
		return fmt.Errorf("with the running daemon's flags, %w", err)
	}
	return nil
}

// checkPasswords returns an error if a change loses the password, brings a guessable password, or leaves a
// daemon that refuses to start.
func (c *serviceChange) checkPasswords() error {
	switch {
	case c.old.overridden: // the settings have no effect
		return nil
	case c.dropsPassword():
		return errPasswordDropped
	}

	// A daemon that has state accepts any password, because its cluster may have no other password. Only the
	// command can tell that a password is new.
	if isInstalled(c.service, c.old) {
		isOld := func(p string) bool { return slices.Contains(c.old.passwords(), p) }
		added := slices.DeleteFunc(slices.Clone(c.next.passwords()), isOld)
		if err := c.next.daemon.CheckNewPasswords(passwordfile.Bytes(added)); err != nil {
			return err
		}
	}
	return c.next.refusal()
}

// suggestOwnPassword replaces the advice to create a password if this host has a password already.
func suggestOwnPassword(err error) error {
	if !errors.Is(err, protection.ErrNoPassword) && !errors.Is(err, errPasswordDropped) {
		return err
	}
	if _, missing := os.Stat(install.PasswordFile); missing != nil {
		return err
	}
	return fmt.Errorf("%w; pass --password-file %s to keep this host's password", protection.ErrNoPassword, install.PasswordFile)
}
