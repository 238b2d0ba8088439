// Package namespace finds, identifies and enters network namespaces.
package namespace

import (
	"errors"
	"os"
)

var (
	// ErrNotFound means that a network namespace does not exist.
	ErrNotFound = errors.New("no such network namespace")
	// ErrOwn means that the network namespace of the host was given instead of that of a container.
	ErrOwn = errors.New("this is the host's own network namespace")
)

// Handle is an open network namespace. The namespace exists at least until the Handle is closed. It is safe for concurrent use.
type Handle struct {
	f *os.File
}

// Do calls fn in the network namespace with a path; see [Open] and [Handle.Do].
func Do(path string, fn func() error) error {
	ns, err := Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(fn)
}

// Fd returns the file descriptor of the namespace. The caller must not close it.
func (n *Handle) Fd() int { return int(n.f.Fd()) }

// Close closes the file descriptor. Calls of Do in progress are not affected. Close is idempotent.
func (n *Handle) Close() error {
	if err := n.f.Close(); !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}
