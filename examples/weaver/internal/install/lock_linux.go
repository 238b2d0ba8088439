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

	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = errors.New(`another "weaver install", "set" or "uninstall" is running; wait until it has finished`)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}

	return func() { _ = f.Close() }, nil
}
