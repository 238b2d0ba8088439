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

// CanSwitchUser reports whether this process may start others as another user: it is root, and its user namespace has more than one user.
func CanSwitchUser() bool {
	users, _ := os.ReadFile("/proc/self/uid_map")
	f := strings.Fields(string(users))
	return os.Getuid() == 0 && (len(f) != 3 || f[2] != "1")
}

// RequireUsers skips a test unless [CanSwitchUser].
func RequireUsers(t testing.TB) {
	t.Helper()
	if !CanSwitchUser() {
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
