package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

var errOverridden = errors.New("a drop-in replaces the command line of " + install.Unit + ", so the settings in " +
	systemdunit.EnvironmentFile + ` have no effect; edit or remove it with "systemctl edit weaver"`)

// A serviceChange takes the service from one configuration to another, for "weaver install" and "weaver set".
type serviceChange struct {
	out     io.Writer
	service install.Service
	force   bool

	old     serviceConfig
	before  *api.Report     // of the old daemon; nil if it does not run
	running install.Options // of the old daemon; the same as in old if it does not run
	next    serviceConfig

	program     bool // install this executable, and enable the service
	newSettings bool // write the settings file
	newPeers    bool // the peers of next replace the changes that the daemon remembers from connect and forget

	hadState       bool        // a daemon has run with the files of next
	passwordBackup string      // where the old passwords go, if any are replaced
	after          *api.Report // of the new daemon; nil if it cannot be asked
	failure        error       // a verdict that fails the command although the change is kept
}

// beginChange finds out how the service runs now. To change it, the caller must hold [install.Lock], set
// next, and call apply.
func beginChange(ctx context.Context, out io.Writer, force bool) (c *serviceChange, err error) {
	c = &serviceChange{out: out, force: force}

	c.service, err = install.Find(ctx)
	if err != nil {
		return nil, err
	}
	c.old, err = installedConfig(c.service)
	if err != nil {
		return nil, err
	}

	c.running = c.old.options
	if running, found := runningOptions(c.service, c.old.options); found {
		c.running = running
		if r, err := reportOf(ctx, c.runningDaemon()); err == nil {
			c.before = &r
		}
	}
	return c, nil
}

// reportOf asks a daemon for its report. A daemon that hangs must not keep the user from replacing it.
func reportOf(ctx context.Context, daemon launch.Config) (api.Report, error) {
	const timeout = 10 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	return api.NewClient(daemon.HTTPAddr).Report(ctx)
}

// runningDaemon returns the configuration of the old daemon, as far as is needed to reach it.
func (c *serviceChange) runningDaemon() launch.Config {
	daemon := c.old.daemon
	if c.running.Has("http-addr") {
		daemon.HTTPAddr, _ = api.ParseAddress(c.running.Value("http-addr")) // the daemon has accepted it
	}
	return daemon
}

// apply restarts the service with the next configuration, and keeps that configuration if it works.
func (c *serviceChange) apply(ctx context.Context) error {
	files, err := c.prepare(ctx)
	if err != nil {
		return err
	}
	if err := c.checkNeighbours(ctx); err != nil {
		return err
	}
	if err := makeWay(ctx, c.service, c.next.daemon); err != nil {
		return err
	}

	c.hadState = c.next.daemon.HasState()

	// The change may end the user's session, and must still be undone then.
	surviveClosedOutput()
	c.printChanges()

	outcome, err := c.service.Apply(ctx, install.Change{
		Files:     files,
		Program:   c.program,
		Verify:    c.verify,
		Undo:      c.undo,
		Restoring: c.restoringSettings(),
	})
	if err != nil {
		return errors.Join(c.advise(err), c.verifyUndo(context.WithoutCancel(ctx)))
	}

	c.printOutcome(outcome)
	c.settleDocker(ctx)
	c.printHealth(ctx)
	return c.failure
}

// saveOnly writes the next configuration for a service that the administrator has stopped.
func (c *serviceChange) saveOnly(ctx context.Context) error {
	files, err := c.prepare(ctx)
	if err != nil {
		return err
	}

	c.printChanges()
	if err := c.service.Write(files...); err != nil {
		return err
	}

	if c.newPeers {
		fmt.Fprintln(c.out, `The new list of peers ends the effects of any "weaver connect" and "weaver forget".`)
	}

	_, err = fmt.Fprintln(c.out, install.Unit, `is stopped, so the settings are saved but not tried. Start it with "systemctl start weaver".`)
	return err
}

// prepare makes the checks that precede any change, and returns the files to write.
func (c *serviceChange) prepare(ctx context.Context) (files []install.File, err error) {
	if !c.newSettings {
		return nil, nil
	}
	if c.old.overridden {
		return nil, errOverridden
	}
	if err := c.checkPlugin(ctx); err != nil {
		return nil, err
	}

	text, err := c.next.file.With(c.next.options.Words(), c.next.options.Peers)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", systemdunit.EnvironmentFile, err)
	}
	files = append(files, settingsFile(text))

	if lost := c.replacedPasswords(); lost != nil {
		text := passwordfile.Format(lost)
		c.passwordBackup = install.PasswordBackup(text)
		files = append(files, secretFile(c.passwordBackup, text))
	}
	if c.replacesCopy() {
		files = append(files, secretFile(install.PasswordFile, c.next.password))
	}
	return files, nil
}

// settingsFile returns the settings file with the given text. If the file is a symbolic link, as a
// configuration tool may have made it, the text goes to its target.
func settingsFile(text string) install.File {
	target, err := filepath.EvalSymlinks(systemdunit.EnvironmentFile)
	if err != nil || text == "" {
		target = systemdunit.EnvironmentFile
	}
	return secretFile(target, text)
}

func secretFile(path, text string) install.File {
	return install.File{Path: path, Content: []byte(text), Mode: 0o600}
}

func (c *serviceChange) dropsPlugin() bool {
	return c.old.daemon.Docker.Plugin && !c.next.daemon.Docker.Plugin
}

// checkPlugin refuses to turn off the Docker plugin while networks need it.
func (c *serviceChange) checkPlugin(ctx context.Context) error {
	if c.force || !c.dropsPlugin() {
		return nil
	}

	advice := "remove them first, or pass --force"
	if !c.next.options.Has("plugin") && c.program {
		advice = keepAdvice
	}

	networks, err := docker.DriverNetworks(ctx, c.old.daemon.Docker)
	if err != nil {
		return fmt.Errorf("this command would drop --plugin, which Docker's networks may need: %w; start Docker, or pass --force", err)
	}
	networks = slices.DeleteFunc(networks, docker.DriverNetwork.IsUnusedDefault)
	if len(networks) > 0 {
		return fmt.Errorf("this command would drop --plugin, which these Docker networks need: %s; %s", install.Abridge(describeAll(networks)), advice)
	}
	return nil
}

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
