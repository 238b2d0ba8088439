package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
)

// This file judges the daemon that a serviceChange has started, and undoes the change if necessary.

// verify gives the new daemon its peers, and returns an error if the change has to be undone.
func (c *serviceChange) verify(ctx context.Context) error {
	daemon := c.next.daemon
	if daemon.HTTPAddr == "" {
		return nil
	}

	// The daemon keeps the effects of connect and forget if its list of peers is the same as before.
	if c.newPeers {
		if err := setPeers(ctx, daemon, daemon.Peers); err != nil {
			return err
		}
	}

	var before api.Report
	if c.before != nil && !c.force {
		before = *c.before
	}
	r, err := trialOf(daemon, before).Run(ctx)

	isVerdict := errors.Is(err, install.ErrCutOff) || errors.Is(err, install.ErrRefused)
	if err == nil || isVerdict {
		c.after = &r
	}

	switch {
	case err == nil || ctx.Err() != nil:
		return err
	case c.force:
		return nil
	case c.before != nil && install.IsRefused(*c.before):
		// The host was cut off already, so the old settings are no better.
		c.failure = fmt.Errorf("the new settings are in effect, but %w", err)
		return nil
	case daemon.WeaveNet.Replace && c.before == nil:
		// Weave Net is gone, so the host would be left without any daemon.
		c.failure = fmt.Errorf("the service is installed, but %w", err)
		return nil
	}
	return err
}

// setPeers replaces the peers of a running daemon, unless it has exactly these.
func setPeers(ctx context.Context, daemon launch.Config, peers []string) error {
	r, err := reportOf(ctx, daemon)
	if err != nil || slices.Equal(r.Targets, peers) {
		return err
	}
	return api.NewClient(daemon.HTTPAddr).Connect(ctx, true, peers...)
}

// undo reverts the changes that the new daemon has made outside the service's files. No daemon runs.
func (c *serviceChange) undo() (err error) {
	next := c.next.daemon
	if next.Config, err = next.WithDefaults(); err != nil {
		return err
	}

	// The daemon would refuse to start without the password that it has just had.
	gainedPassword := len(c.old.passwords()) == 0 && len(next.Password) > 0
	if gainedPassword && c.before != nil && !c.before.Router.Encryption {
		err = security.ForgetPassword(next.Config)
	}

	if next.Docker.Plugin && !c.old.daemon.Docker.Plugin {
		_, _ = docker.RemoveDriver(context.Background(), next.Docker, next.Config, false) // "weaver reset" also removes the network
	}

	// A daemon that was refused at its first start has stored nothing of value.
	if !c.hadState && c.after != nil && len(c.after.Attachments) == 0 && install.IsRefused(*c.after) {
		err = errors.Join(err, launch.RemoveState(next))
	}
	return err
}

// verifyUndo waits until the restored daemon has its neighbours again. It first repeats the old daemon's connect
// and forget, which a daemon discards when its list of peers changes.
func (c *serviceChange) verifyUndo(ctx context.Context) error {
	if c.before == nil {
		return nil
	}
	daemon := c.runningDaemon()

	err := setPeers(ctx, daemon, c.before.Targets)
	if err == nil {
		_, err = trialOf(daemon, *c.before).Run(ctx)
	}

	switch {
	case errors.Is(err, install.ErrCutOff):
		return errors.New(`the host has not reconnected to all its neighbours yet; run "weaver check"`)
	case err != nil && !errors.Is(err, install.ErrRefused):
		return fmt.Errorf("the restored daemon does not respond: %w", err)
	}
	return nil
}

func trialOf(daemon launch.Config, before api.Report) install.Trial {
	report := func(ctx context.Context) (api.Report, error) { return reportOf(ctx, daemon) }
	return install.Trial{Report: report, Before: before}
}

// advise adds a remedy to the error of a change that was undone.
func (c *serviceChange) advise(err error) error {
	if !errors.Is(err, install.ErrCutOff) && !errors.Is(err, install.ErrRefused) {
		return err
	}

	const insist = "pass --force if this is intended"
	_, noCopy := os.Stat(install.PasswordFile)

	switch {
	case !c.changesPassword():
		return fmt.Errorf("%w; %s", err, insist)
	case errors.Is(err, install.ErrCutOff) && noCopy == nil:
		return fmt.Errorf("%w; the cluster's password is in %s; %s", err, c.old.passwordSource(), insist)
	}
	return fmt.Errorf("%w; all hosts need the same password file; %s", err, insist)
}
