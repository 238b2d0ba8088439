package labtest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// RequireTAP skips a test if this user may not open TAP devices, which is up to the system's rules for /dev/net/tun.
func RequireTAP(t testing.TB) {
	t.Helper()
	tun, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		Unavailable(t, fmt.Errorf("TAP devices: %w", err))
	}
	_ = tun.Close()
}

// RequireUsers skips a test if this process may not start others as another user: it is not root, or root of a user namespace that has no other user.
func RequireUsers(t testing.TB) {
	t.Helper()
	users, _ := os.ReadFile("/proc/self/uid_map")
	if f := strings.Fields(string(users)); os.Getuid() != 0 || len(f) == 3 && f[2] == "1" {
		Unavailable(t, errors.New("root, to run programs as another user"))
	}
}

// PublicProgram returns the path of a temporary copy of a program, which all users may run.
func PublicProgram(t testing.TB, path string) string {
	t.Helper()
	program, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	public := filepath.Join(TempDir(t), filepath.Base(path))
	if err := errors.Join(os.WriteFile(public, program, 0o700), os.Chmod(public, 0o755)); err != nil { // whatever the umask
		t.Fatal(err)
	}
	return public
}
