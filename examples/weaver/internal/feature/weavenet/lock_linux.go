package weavenet

import (
	"os"

	"golang.org/x/sys/unix"
)

// isLocked reports whether a process has a data file open. Weave Net holds the lock for as long as it runs.
func isLocked(file string) bool {
	f, err := os.Open(file)
	if err != nil {
		return false
	}
	defer f.Close()
	return unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) == unix.EWOULDBLOCK
}
