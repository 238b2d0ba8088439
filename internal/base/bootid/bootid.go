// Package bootid identifies the current boot of a machine.
package bootid

import (
	"os"
	"path/filepath"
	"strings"
)

// Read returns a text that changes whenever the machine boots. root is the directory that contains
// /proc, and is normally empty. The result is empty if the system is not Linux, or if a sandbox hides the ID.
func Read(root string) string {
	id, err := os.ReadFile(filepath.Join(root, "/proc/sys/kernel/random/boot_id"))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(id))
}
