package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/feature/docker"
	"github.com/overweave/overweave/examples/weaver/internal/install"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/passwordfile"
)

// This file decides what a serviceChange has to do. Nothing in it changes the host.

// A plan is everything that "weaver install" or "weaver set" is going to do.
type plan struct {
	install.Plan
	start          string // why the daemon has to start or restart, or "" if it need not
	replacePeers   bool   // the daemon keeps running, but loses the effects of connect and forget
	passwordBackup string // where the old passwords go, if any are replaced
}

// otherSettings is the reason for a restart if a flag, a peer, the password or a variable differs.
const otherSettings = "it has other settings"

func (p plan) isEmpty() bool {
	return len(p.Files) == 0 && !p.Enable && p.start == "" && !p.replacePeers
}

// decide returns the plan that leads to the next configuration, or the reason to refuse it. A dry run
// ends after this function, so every check that can precede a change belongs here.
func (c *serviceChange) decide(ctx context.Context) (p plan, err error) {
	if c.newSettings && c.old.overridden {
		return p, errOverridden
	}
	if err := c.checkPlugin(ctx); err != nil {
		return p, err
	}

	files, err := c.desiredFiles()
	if err != nil {
		return p, err
	}
	if lost := c.replacedPasswords(); lost != nil {
		text := passwordfile.Format(lost)
		p.passwordBackup = install.PasswordBackup(text)
		files = slices.Insert(files, 0, secretFile(p.passwordBackup, text))
	}

	p.Plan, err = c.service.Plan(files, c.program)
	if err != nil || c.staysStopped() {
		return p, err
	}

	p.start = c.whyStart(p.Plan)
	if p.start == "" {
		p.replacePeers = c.newPeers && c.before != nil && !samePeers(c.before.Targets, c.next.daemon.Peers, c.next.daemon.Port)
		return p, nil
	}

	if err := c.checkCertificates(); err != nil {
		return p, err
	}
	if err := c.checkNeighbours(ctx); err != nil {
		return p, err
	}
	return p, checkOtherDaemons(ctx, c.service, c.next.daemon)
}

// staysStopped reports whether the administrator has stopped the service, and the command respects that.
func (c *serviceChange) staysStopped() bool {
	return !c.program && !c.service.Running && !c.service.Failed
}

// rewritesSettings reports whether the settings file has to be written. A file that already means the same
// keeps its spelling, because a configuration tool may own it.
func (c *serviceChange) rewritesSettings() bool {
	return c.newSettings && (c.editsFile || !c.old.sameDaemon(c.next))
}

// desiredFiles returns the settings file and the copy of the password, unless the command leaves them alone.
func (c *serviceChange) desiredFiles() (files []install.File, err error) {
	if c.rewritesSettings() {
		text, err := c.next.file.With(c.next.options.Words(), c.next.options.Peers)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", systemdunit.EnvironmentFile, err)
		}
		files = append(files, settingsFile(text))
	}

	if c.replacesCopy() {
		files = append(files, secretFile(install.PasswordFile, c.next.password))
	}
	return files, nil
}

// whyStart says how the running daemon differs from a daemon that would start after a plan. It returns
// "" if a restart would change nothing.
func (c *serviceChange) whyStart(p install.Plan) string {
	switch {
	case c.service.PID == 0:
		return "it is not running"
	case !c.service.RunsProgram(p):
		return "it runs another executable"
	case c.newDropIn:
		return "its unit has a new drop-in"
	}

	snapshot := c.service.Snapshot()
	if snapshot == nil {
		return "it has not recorded its settings"
	}

	changed := snapshot.Changed(p)
	if !c.old.overridden {
		started := startedWith(c.service, snapshot)
		if !started.runsAs(c.next) || !maps.Equal(started.file.Variables(), c.next.file.Variables()) {
			return otherSettings
		}
		changed = slices.DeleteFunc(changed, func(path string) bool { return c.isHarmlessEdit(path, started) })
	}

	switch {
	case len(changed) > 0:
		return install.Abridge(changed) + " changed"
	case c.before == nil && c.runningDaemon().HTTPAddr != "":
		return "it does not respond"
	}
	return ""
}

// isHarmlessEdit reports whether a daemon that has the right settings need not restart for a file that
// has changed since its start.
func (c *serviceChange) isHarmlessEdit(path string, started serviceConfig) bool {
	if path == systemdunit.EnvironmentFile || path == started.options.Value(configFlag) {
		return true
	}
	if path != started.daemon.Security.File.Path {
		return false
	}

	// The daemon follows its password file, but ignores ambiguous contents. If its peers have refused it,
	// the administrator is waiting to see whether the new password works.
	refused := c.before != nil && install.IsRefused(*c.before)
	return !started.daemon.Security.Contents.Ambiguous && !refused
}

// checkCertificates fails if the daemon would not start with the proxy's files. They belong to the
// administrator, so an undo could not restore them.
func (c *serviceChange) checkCertificates() error {
	files := c.next.daemon.Docker.TLS

	// The default files depend on the service's environment, which this process does not have.
	if files.Cert == "" || files.Key == "" {
		return nil
	}
	if files.Verify && files.CA == "" {
		return nil
	}

	_, err := files.Config()
	return err
}

// checkOtherDaemons fails if this host has a daemon other than the service.
func checkOtherDaemons(ctx context.Context, service install.Service, c launch.Config) error {
	weave, err := systemdunit.Show(ctx, weaveUnit)
	if err != nil {
		return err
	}

	if weave.Running || weave.Enabled {
		return errors.New(`weave.service runs a daemon on this host; stop it with "weave stop" or "systemctl disable --now weave" first`)
	}
	if service.PID == 0 && c.IsRunning() {
		return fmt.Errorf(`a daemon that is not the service is running at %s; stop it first, with Ctrl-C or "weave stop"`, c.HTTPAddr)
	}
	return nil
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
