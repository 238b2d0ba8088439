package machine

import (
	"os"
	"path/filepath"
	"strings"
)

// BootID returns a text that changes whenever the machine boots, or "" if a sandbox hides it.
func (m *Machine) BootID() string {
	id, err := os.ReadFile(filepath.Join(m.Root, "/proc/sys/kernel/random/boot_id"))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(id))
}
