//go:build linux || darwin

package protection

import (
	"os"

	"golang.org/x/sys/unix"
)

// readOnly is ST_RDONLY on Linux, and MNT_RDONLY on macOS.
const readOnly = 1

// hasOwnPermissions reports whether the user decides on a file's permissions. Docker and Kubernetes mount secrets
// read-only and readable for all, but only into the container that needs them.
func hasOwnPermissions(path string) bool {
	// systemd makes /etc read-only for the daemon alone.
	if os.Getenv("INVOCATION_ID") != "" {
		return true
	}

	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&readOnly == 0
}
