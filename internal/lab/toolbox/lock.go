package toolbox

import (
	"errors"
	"os"
	"path/filepath"
)

// ErrLocked means that another process holds a lock.
var ErrLocked = errors.New("locked by another process")

// Lock takes a lock that all processes of this user share. Closing the file releases the lock. If the lock
// is held, Lock blocks if wait is true, and returns [ErrLocked] otherwise.
func Lock(name string, wait bool) (*os.File, error) {
	root, err := Root()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(root, 0o755); err != nil {
		return nil, err
	}

	f, err := os.OpenFile(filepath.Join(root, name+".lock"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}
	if err := flock(f, wait); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
