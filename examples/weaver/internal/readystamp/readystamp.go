// Package readystamp manages the file by which the Kubernetes add-on tells the CNI plugin that the
// node was ready a moment ago.
//
// The kubelet marks a node NotReady as soon as the CNI command STATUS fails. Every update restarts
// the add-on, and pods that start meanwhile simply wait for it, so STATUS must not fail until the
// add-on has been gone for a while.
package readystamp

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

const grace = time.Minute

// Path returns the path of the file, which is next to the daemon's control socket.
func Path(socket string) string { return filepath.Join(filepath.Dir(socket), "weaver-ready") }

// Touch records that the node is ready now.
func Touch(socket string) error {
	now := time.Now()
	err := os.Chtimes(Path(socket), now, now)
	if errors.Is(err, fs.ErrNotExist) {
		return os.WriteFile(Path(socket), nil, 0o644)
	}
	return err
}

// Fresh reports whether the node was ready within the last minute.
func Fresh(socket string) bool {
	info, err := os.Stat(Path(socket))
	return err == nil && time.Since(info.ModTime()).Abs() < grace
}
