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
	bootLink     = systemdunit.Dir + "/multi-user.target.wants/" + Unit
	// mark is the first line of ownUnit. A file without it belongs to the administrator.
	mark    = `# Written by "weaver install", which replaces this file. To add settings, run: systemctl edit weaver` + "\n"
	maxUnit = 64 << 10
)

// Service is the service on this host, in the state in which [Find] or [Inspect] found it.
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

// Inspect is like [Find] for a command that changes nothing, and that any user may run. It returns
// the zero value if there is no service, or if the service belongs to another network namespace.
func Inspect(ctx context.Context) Service {
	if !exists(ownUnit) && !exists(packagedUnit) {
		return Service{}
	}
	if err := systemdunit.Available(); err != nil && !errors.Is(err, systemdunit.ErrNotRoot) {
		return Service{}
	}

	// On a host without D-Bus, systemd answers only root.
	state, err := systemdunit.Show(ctx, Unit)
	if err != nil && exists(bootLink) {
		state = systemdunit.State{File: bootLink, Enabled: true}
	}
	return Service{state}
}

// UsesSettings reports whether the unit passes the settings file to the daemon. The administrator may
// have replaced the command line in a drop-in.
func (s Service) UsesSettings() bool {
	return s.Command == "" || strings.Contains(s.Command, "$WEAVER_FLAGS")
}

// Failure returns the error with which the daemon has exited last during this boot, or "".
func (s Service) Failure(ctx context.Context) string {
	// systemd keeps the count of restarts after the daemon has recovered and has been stopped.
	restarting := s.Running && s.Restarts > 0
	if !s.Failed && !restarting {
		return ""
	}
	return lastError(journal(ctx, "--boot", "--lines=100"))
}

// reload makes systemd read the unit of a stopped service again, and forget its failures.
func reload(ctx context.Context) error {
	_ = systemdunit.Systemctl(ctx, "reset-failed", Unit) // it fails if systemd has unloaded the unit already
	return systemdunit.Systemctl(ctx, "daemon-reload")
}

// restart starts the daemon with the files on disk, and waits until it is ready.
func restart(ctx context.Context) (began time.Time, err error) {
	if err := systemdunit.Systemctl(ctx, "daemon-reload"); err != nil {
		return began, err
	}

	began = time.Now()
	err = systemdunit.Systemctl(ctx, "restart", Unit)
	if err == nil || ctx.Err() != nil {
		return began, ctx.Err()
	}

	if reason := failureSince(ctx, began); reason != "" {
		return began, errors.New("the daemon did not start: " + reason)
	}
	return began, err
}

// failureSince returns the error with which the daemon exited after the given time. If it printed no
// error, failureSince returns the end of the unit's log, which is empty if there is no journal.
func failureSince(ctx context.Context, t time.Time) string {
	lines := journal(ctx, fmt.Sprintf("--since=@%d.%06d", t.Unix(), t.Nanosecond()/1000))
	if reason := lastError(lines); reason != "" {
		return reason
	}

	const shown = 5 // systemd adds three or four lines of its own
	return strings.Join(lines[max(0, len(lines)-shown):], "\n")
}

// journal returns the lines of the unit's log that the given arguments of journalctl select.
func journal(ctx context.Context, args ...string) []string {
	var log strings.Builder
	_ = systemdunit.Journal(ctx, &log, append(args, "--unit", Unit)...) // the caller has another error to report
	return strings.Split(strings.TrimSpace(log.String()), "\n")
}

// lastError returns the last message that the program has printed before exiting, or "".
func lastError(log []string) string {
	for _, line := range slices.Backward(log) {
		if reason, found := strings.CutPrefix(line, "weaver: "); found {
			return reason
		}
	}
	return ""
}
