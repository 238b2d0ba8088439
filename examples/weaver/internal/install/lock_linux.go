package install

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
)

// lockFile is readable only by root, so that no other user can hold the lock.
const lockFile = "/run/weaver-install.lock"

// Lock keeps other commands from changing the service until unlock is called or this process exits.
// Two changes at a time would restore each other's files. Lock fails if this process cannot manage the service.
func Lock() (unlock func(), err error) {
	if err := systemdunit.Available(); err != nil {
		return nil, err
	}

	f, err := os.OpenFile(lockFile, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}

	if err := tryLock(f, unix.LOCK_EX); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { _ = f.Close() }, nil
}

// CheckLock returns the error that [Lock] would return. It creates no file, and does not keep the lock, so
// that a dry run does not get in the way of a real run.
func CheckLock() error {
	if err := systemdunit.Available(); err != nil {
		return err
	}

	f, err := os.Open(lockFile)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(tryLock(f, unix.LOCK_SH), f.Close())
}

func tryLock(f *os.File, mode int) error {
	err := unix.Flock(int(f.Fd()), mode|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return errors.New(`another "weaver install", "set" or "uninstall" is running; wait until it has finished`)
	}
	return err
}
