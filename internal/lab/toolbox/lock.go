package toolbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// lockInterval is the pause between two attempts to take a lock. A blocking flock would ignore the context.
const lockInterval = 200 * time.Millisecond

// ErrLocked means that another process holds a lock.
var ErrLocked = errors.New("locked by another process")

// Lock takes a lock that all processes of this user share. Closing the file releases the lock. If the lock
// is held, Lock returns [ErrLocked].
func Lock(name string) (*os.File, error) {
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
	if err := flock(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// awaitLock is like [Lock], but waits for the lock until ctx is done.
func awaitLock(ctx context.Context, name string) (*os.File, error) {
	f, err := Lock(name)
	if errors.Is(err, ErrLocked) {
		fmt.Printf("waiting for another process that fetches %s\n", name)
	}

	for errors.Is(err, ErrLocked) {
		if err := backoff.Sleep(ctx, lockInterval); err != nil {
			return nil, err
		}
		f, err = Lock(name)
	}
	return f, err
}
