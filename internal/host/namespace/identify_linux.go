package namespace

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// ID returns a string that is the same for all paths of one network namespace. The kernel reuses it when
// the namespace is gone.
func ID(path string) (string, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return fmt.Sprintf("%d:%d", st.Dev, st.Ino), nil
}
