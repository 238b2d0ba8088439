// Package install makes the daemon a systemd service that starts at boot, changes that service, and
// removes it again.
//
// [Service.Plan] finds the files that differ, and [Snapshot] tells whether the daemon has to restart.
// [Service.Apply] carries out every change in the same way: it replaces the files, restarts the
// daemon if necessary, and restores the files unless the daemon works. [Trial] decides whether it works.
package install

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// A Change is a plan, together with the restart that it may need.
type Change struct {
	Plan
	// Restart starts or restarts the daemon. Without it, the other fields are not used.
	Restart bool
	// Verify is called when the daemon has started. An error takes the change back.
	Verify func(context.Context) error
	// Undo is called if the change is taken back, while the daemon is stopped.
	Undo func() error
	// Restoring replaces files only for the start that follows an undo.
	Restoring []File
}

// Apply carries out a change, and returns the reasons why optional files were left out. If the daemon does
// not start, exits or fails the verification, Apply restores the files and the previous daemon.
func (s Service) Apply(ctx context.Context, c Change) (skipped []error, err error) {
	var changes transaction
	if err := changes.apply(c.Files); err != nil {
		return nil, errors.Join(err, changes.rollBack())
	}

	// NetworkManager must know the exclusions before the daemon creates its devices.
	skipped = slices.Concat(changes.skipped, reloadManagers(ctx, changes.created))

	if c.Restart {
		if err := try(ctx, c.Verify); err != nil {
			return skipped, s.restore(context.WithoutCancel(ctx), &changes, c, err)
		}
	}

	err = changes.commit()
	if c.Restart || len(changes.created) > 0 {
		err = errors.Join(err, recordCreated(changes.created))
	}
	if c.Enable {
		// Unlike "enable", this also corrects the link to a unit file that the package's unit has replaced.
		// It makes systemd read the unit again, too.
		err = errors.Join(err, systemdunit.Systemctl(context.WithoutCancel(ctx), "reenable", "--quiet", Unit))
	}
	return skipped, err
}

// try restarts the daemon, and calls verify. If the daemon has exited by then, that is the error.
func try(ctx context.Context, verify func(context.Context) error) error {
	began, err := restart(ctx)
	if err != nil {
		return err
	}
	started, err := systemdunit.Show(ctx, Unit)
	if err != nil {
		return err
	}

	failure := verify(ctx)

	now, err := systemdunit.Show(ctx, Unit)
	if err == nil && (now.PID == 0 || now.PID != started.PID) {
		return errors.New("the daemon exited after its start: " + failureSince(ctx, began))
	}
	return failure
}

// restore returns the host to its state before the change that failed with cause.
func (s Service) restore(ctx context.Context, changes *transaction, c Change, cause error) error {
	if errors.Is(cause, context.Canceled) {
		cause = errors.New("interrupted")
	}

	err := systemdunit.Systemctl(ctx, "stop", Unit)
	err = errors.Join(err, c.Undo(), changes.rollBack())

	var outcome string
	switch {
	case s.Running:
		outcome = "the change was undone, and the service runs with its previous settings"
		err = errors.Join(err, restartWith(ctx, c.Restoring))
	case s.File == "":
		outcome = "the service was not installed"
		err = errors.Join(err, reload(ctx))
	default:
		outcome = "the change was undone, and the service is stopped as before"
		err = errors.Join(err, reload(ctx))
	}

	if err != nil {
		return fmt.Errorf("%w; restore the previous settings: %w", cause, err)
	}
	return fmt.Errorf("%w; %s", cause, outcome)
}

// restartWith restarts the daemon with files that exist only for that moment.
func restartWith(ctx context.Context, files []File) error {
	var temporary transaction
	err := temporary.apply(files)
	if err == nil {
		_, err = restart(ctx)
	}
	return errors.Join(err, temporary.rollBack())
}

// write replaces files without starting the service.
func (Service) write(files ...File) error {
	var changes transaction
	if err := changes.apply(files); err != nil {
		return errors.Join(err, changes.rollBack())
	}
	return changes.commit()
}

// Stop stops the service, and keeps it from starting at boot.
func (Service) Stop(ctx context.Context) error {
	return systemdunit.Systemctl(ctx, "disable", "--quiet", "--now", Unit)
}

// Remove writes or removes the given files, and removes the files that come with the
// program, apart from the executable. The service must be stopped. A package keeps its files.
func (s Service) Remove(ctx context.Context, files ...File) error {
	var removed []string
	for _, f := range ownExtras() {
		files = append(files, f)
		removed = append(removed, f.Path)
	}
	if err := s.write(append(files, File{Path: ownUnit})...); err != nil {
		return err
	}

	r, err := ReadRecord()
	removeEmptyDirs(r.Created)

	// At worst, NetworkManager ignores devices that no longer exist.
	_ = reloadManagers(ctx, removed)

	return errors.Join(err, reload(ctx))
}

// exists reports whether there is a file or a directory at path.
func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
