package simhost

import (
	"math/rand/v2"
	"os"
	"time"
)

// CopyDisk copies the node's files to a new directory, like a snapshot of the file system. The
// daemon may be running.
func (h *Host) CopyDisk(dir string) error {
	// The clock advances only when all goroutines are blocked, so no file is being written after
	// this sleep. Its length is random, so that hosts that are killed together take turns.
	time.Sleep(1 + rand.N(time.Microsecond))

	return os.CopyFS(dir, os.DirFS(h.dir))
}

// ReplaceDisk replaces the node's files with a copy of a directory. The daemon must not be running.
func (h *Host) ReplaceDisk(dir string) error {
	if err := os.RemoveAll(h.dir); err != nil {
		return err
	}
	return os.CopyFS(h.dir, os.DirFS(dir))
}
