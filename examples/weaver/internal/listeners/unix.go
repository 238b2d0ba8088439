package listeners

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// maxSocketPath is the longest path of a Unix socket, in bytes.
const maxSocketPath = len(syscall.RawSockaddrUnix{}.Path) - 1

// PrepareControlSocket checks that a Unix socket may replace whatever is at path, and creates its directory. It
// returns the temporary path at which to create the socket.
func PrepareControlSocket(path string) (temporary string, err error) {
	temporary = fmt.Sprintf("%s.%d", path, os.Getpid())
	if excess := len(temporary) - maxSocketPath; excess > 0 {
		return "", fmt.Errorf("control socket %s: the path is %d bytes too long for a Unix socket", path, excess)
	}

	if c, err := net.DialTimeout("unix", path, time.Second); err == nil {
		_ = c.Close()
		return "", fmt.Errorf("another daemon is listening at %s", path)
	}
	if info, err := os.Lstat(path); err == nil && info.Mode()&os.ModeSocket == 0 {
		return "", fmt.Errorf("control socket %s: the file exists and is not a socket", path)
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return "", fmt.Errorf("control socket: %w", err)
	}
	return temporary, nil
}

// CheckProxySocket returns an error unless the proxy for Docker's API may replace whatever is at path.
func CheckProxySocket(path, dockerSocket string) error {
	if SameFile(path, dockerSocket) {
		return fmt.Errorf("proxy address (-H): %s is Docker's own socket", path)
	}
	if info, err := os.Lstat(path); err == nil && info.Mode()&(os.ModeSymlink|os.ModeSocket) == 0 {
		return fmt.Errorf("proxy socket: %s exists and is not a socket", path)
	}
	return nil
}

// SameFile reports whether two paths lead to the same existing file.
func SameFile(a, b string) bool {
	one, errA := os.Stat(a)
	other, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(one, other)
}

// CheckDirectory returns an error if no socket could be created in the directory of path. It creates that directory.
func CheckDirectory(path string) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}

	probe, err := os.CreateTemp(dir, "probe")
	if err != nil {
		return err
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// ListenPrivate opens a Unix socket that only its owner can connect to, whatever the umask is.
// Changing the mode afterwards would be too late, because a connection outlasts the change.
func ListenPrivate(path string) (*net.UnixListener, error) {
	// Linux gives the socket's file the mode that the socket has when it is bound. Other systems
	// refuse the change, and rely on the second one.
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) { _ = syscall.Fchmod(int(fd), privateMode) })
	}}
	l, err := config.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, err
	}

	if err := os.Chmod(path, privateMode); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l.(*net.UnixListener), nil
}

const privateMode = 0o600
