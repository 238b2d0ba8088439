// Package install makes the daemon a systemd service that starts at boot, and undoes that.
package install

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	// Unit is the name of the service's unit.
	Unit = "weaver.service"

	ownUnit      = systemdunit.Dir + "/" + Unit
	packagedUnit = "/usr/lib/systemd/system/" + Unit
	// mark is the first line of ownUnit. A file without it belongs to the administrator.
	mark    = `# Written by "weaver install", which replaces this file. To add settings, run: systemctl edit weaver` + "\n"
	maxUnit = 64 << 10
)

// Service is the service on this host, in the state in which [Find] found it.
type Service struct {
	systemdunit.State
}

// Find returns the service, which may not be installed yet. It fails if this process cannot manage
// the service, or if the administrator has written a unit of the same name.
func Find(ctx context.Context) (s Service, err error) {
	if err := systemdunit.Available(); err != nil {
		return s, err
	}
	if _, err := os.Lstat(ownUnit); err == nil {
		if text, _ := textfile.ReadRegular(ownUnit, maxUnit); !strings.HasPrefix(string(text), mark) {
			return s, fmt.Errorf(`%s was not written by "weaver install"; remove that file, and repeat this command`, ownUnit)
		}
	}
	s.State, err = systemdunit.Show(ctx, Unit)
	return s, err
}

// Install writes the given files and the unit, starts or restarts the service, and enables it. It
// copies this executable to a permanent place if necessary. If the daemon does not start, Install
// restores the files and the previous daemon, and the error quotes the daemon's log.
//
// Install returns the path of the executable that the service runs.
func (s Service) Install(ctx context.Context, files ...File) (program string, err error) {
	program, own, err := programAndUnit()
	if err != nil {
		return "", err
	}
	var changes transaction
	if err := changes.apply(append(files, own...)); err != nil {
		return "", errors.Join(err, changes.rollBack())
	}
	if err := restart(ctx); err != nil {
		return "", s.restore(context.WithoutCancel(ctx), &changes, err)
	}
	// Unlike "enable", this also corrects the link to a unit file that the package's unit has replaced.
	return program, errors.Join(changes.commit(), systemdunit.Systemctl(ctx, "reenable", "--quiet", Unit))
}

// restore returns the host to its state before the installation that failed with cause.
func (s Service) restore(ctx context.Context, changes *transaction, cause error) error {
	err := errors.Join(systemdunit.Systemctl(ctx, "stop", Unit), changes.rollBack())
	outcome := "the service's settings are unchanged"
	switch {
	case s.Running:
		outcome = "the service runs with its previous settings"
		err = errors.Join(err, restart(ctx))
	case s.File == "":
		outcome = "the service was not installed"
		fallthrough
	default:
		err = errors.Join(err, reload(ctx))
	}
	if err != nil {
		return fmt.Errorf("%w; restore the previous settings: %w", cause, err)
	}
	return fmt.Errorf("%w; %s", cause, outcome)
}

// Stop stops the service, and keeps it from starting at boot.
func (Service) Stop(ctx context.Context) error {
	return systemdunit.Systemctl(ctx, "disable", "--quiet", "--now", Unit)
}

// Remove writes or removes the given files, and removes the unit of a stopped service unless it
// belongs to the package.
func (Service) Remove(ctx context.Context, files ...File) error {
	var changes transaction
	if err := changes.apply(append(files, File{Path: ownUnit})); err != nil {
		return errors.Join(err, changes.rollBack())
	}
	return errors.Join(changes.commit(), reload(ctx))
}

// reload makes systemd read the unit of a stopped service again, and forget its failures.
func reload(ctx context.Context) error {
	_ = systemdunit.Systemctl(ctx, "reset-failed", Unit) // it fails if systemd has unloaded the unit already
	return systemdunit.Systemctl(ctx, "daemon-reload")
}

// restart starts the daemon with the files on disk, and waits until it is ready.
func restart(ctx context.Context) error {
	if err := systemdunit.Systemctl(ctx, "daemon-reload"); err != nil {
		return err
	}
	began := time.Now()
	err := systemdunit.Systemctl(ctx, "restart", Unit)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err == nil {
		return nil
	}
	if reason := failureSince(ctx, began); reason != "" {
		return errors.New("the daemon did not start: " + reason)
	}
	return err
}

// failureSince returns the error with which the daemon exited after the given time. If it printed no
// error, failureSince returns the end of the unit's log, which is empty if there is no journal.
func failureSince(ctx context.Context, t time.Time) string {
	var log strings.Builder
	since := fmt.Sprintf("--since=@%d.%06d", t.Unix(), t.Nanosecond()/1000)
	_ = systemdunit.Journal(ctx, &log, "--unit", Unit, since) // the caller has another error to report
	lines := strings.Split(strings.TrimSpace(log.String()), "\n")
	for _, line := range slices.Backward(lines) {
		if reason, found := strings.CutPrefix(line, "weaver: "); found {
			return reason
		}
	}
	const shown = 5 // systemd adds three or four lines of its own
	return strings.Join(lines[max(0, len(lines)-shown):], "\n")
}
