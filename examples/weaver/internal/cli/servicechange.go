package cli

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/fastdp/snapshot"
)

var errOverridden = errors.New("a drop-in replaces the command line of " + install.Unit + ", so the settings in " +
	systemdunit.EnvironmentFile + ` have no effect; edit or remove it with "systemctl edit weaver"`)

// changeMode holds the flags that "weaver install" and "weaver set" have besides the flags of launch.
type changeMode struct {
	force  bool
	dryRun bool
	asJSON bool
}

// addServiceFlags defines the flags of launch, and the flags of a changeMode.
func addServiceFlags(cmd *cobra.Command, jsonUsage string) *changeMode {
	f := addLaunchFlags(cmd.Flags())
	f.Lookup("password-file").Usage = "take the passwords from this file, one per line; the first is used for dialling"

	var mode changeMode
	f.BoolVar(&mode.force, "force", false, "keep the change even if it drops something that is in use, or cuts the host off")
	f.BoolVar(&mode.dryRun, "dry-run", false, "show what would happen, and change nothing")
	f.BoolVar(&mode.asJSON, "json", false, jsonUsage)
	return &mode
}

// A serviceChange takes the service from one configuration to another, for "weaver install" and "weaver set".
type serviceChange struct {
	changeMode
	out io.Writer // for people

	// These fields are set by beginChange.
	service   install.Service
	newDropIn bool // systemd had not loaded one of the unit's drop-ins
	old       serviceConfig
	before    *api.Report     // of the old daemon; nil if it does not run
	running   install.Options // of the old daemon; the same as in old if it does not run

	// These fields are set by the command.
	next        serviceConfig
	program     bool // install this executable, and enable the service
	newSettings bool // next replaces the settings file, unless it means the same
	editsFile   bool // the command adds or removes a flag in the file, even if that has no effect
	newPeers    bool // the peers of next replace the changes that the daemon remembers from connect and forget

	// These fields are set by apply.
	hadState bool        // a daemon has run with the files of next
	after    *api.Report // of the new daemon; nil if it cannot be asked
	failure  error       // a verdict that fails the command although the change is kept
}

// changeService runs "weaver install" or "weaver set". choose sets the fields that depend on the command.
func changeService(cmd *cobra.Command, mode changeMode, choose func(*serviceChange) error) error {
	ctx := cmd.Context()

	if mode.dryRun {
		if err := install.CheckLock(); err != nil {
			return err
		}
	} else {
		unlock, err := install.Lock()
		if err != nil {
			return err
		}
		defer unlock()
	}

	c, err := beginChange(ctx, !mode.dryRun)
	if err != nil {
		return err
	}
	c.changeMode = mode
	c.out = cmd.OutOrStdout()
	if mode.asJSON {
		c.out = cmd.ErrOrStderr()
	}

	if err := choose(c); err != nil {
		return err
	}
	p, err := c.decide(ctx)
	if err != nil {
		return err
	}

	// The change may end the user's session, and must still be undone then.
	surviveClosedOutput()
	c.printPlan(p)

	if !mode.dryRun {
		if err := c.apply(ctx, p); err != nil {
			return err
		}
	}

	// Automation must not take a host that is cut off for a success, only because nothing had to change.
	if p.start == "" && !p.replacePeers && c.before != nil && !mode.force {
		c.failure = install.Refusal(*c.before)
	}
	return errors.Join(c.printResult(cmd.OutOrStdout(), p), c.failure)
}

// beginChange finds out how the service runs now. With reload, systemd first reads the unit if that has changed.
func beginChange(ctx context.Context, reload bool) (c *serviceChange, err error) {
	c = &serviceChange{}

	c.service, err = install.Find(ctx)
	if err != nil {
		return nil, err
	}
	c.newDropIn = c.service.HasNewDropIn()

	// A restart would load the changed unit, which may override the settings that we are about to check.
	if reload && (c.newDropIn || c.service.Outdated) {
		if err := systemdunit.Systemctl(ctx, "daemon-reload"); err != nil {
			return nil, err
		}
		if c.service, err = install.Find(ctx); err != nil {
			return nil, err
		}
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

	return api.NewClient(daemon.HTTPAddr).ReportOf(ctx, api.Query{Sections: snapshot.AllSections(), Attachments: true})
}

// runningDaemon returns the configuration of the old daemon, as far as is needed to reach it.
func (c *serviceChange) runningDaemon() launch.Config {
	daemon := c.old.daemon
	if c.running.Has("http-addr") {
		daemon.HTTPAddr, _ = api.ParseAddress(c.running.Value("http-addr")) // the daemon has accepted it
	}
	return daemon
}

// apply carries out a plan. If the daemon restarts, the change is kept only if it works.
func (c *serviceChange) apply(ctx context.Context, p plan) error {
	daemon := c.next.daemon
	starts := p.start != ""

	// The service would adopt the Docker relay that another daemon has left behind, but that relay belongs
	// to a login session and may be killed at logout.
	if starts && c.service.PID == 0 {
		relay := plugin.Relay{Socket: cmp.Or(daemon.Docker.PluginSocket, docker.DefaultPluginSocket), Control: daemon.HTTPAddr}
		if err := relay.End(ctx); err != nil {
			return err
		}
	}
	c.hadState = daemon.HasState()

	skipped, err := c.service.Apply(ctx, install.Change{
		Plan:      p.Plan,
		Restart:   starts,
		Verify:    c.verify,
		Undo:      c.undo,
		Restoring: c.restoringSettings(),
	})
	if err != nil && starts {
		return errors.Join(c.advise(err), c.verifyUndo(context.WithoutCancel(ctx)))
	}
	if err != nil {
		return err
	}

	if p.replacePeers {
		if err := setPeers(ctx, daemon, daemon.Peers); err != nil {
			return err
		}
	}

	p.Skipped = append(p.Skipped, skipped...)
	c.printOutcome(p)

	switch {
	case starts:
		c.settleDocker(ctx)
		c.printHealth(ctx, c.after)
	case !c.staysStopped():
		c.printHealth(ctx, c.before)
	}
	return nil
}
