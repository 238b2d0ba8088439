package debian

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

// DownloadResolved returns the root directory of a small Debian system that has systemd-resolved, its NSS
// module, dbus-daemon and getent. These programs expect their files at fixed paths, so tests run them with
// this directory as the root.
func DownloadResolved(ctx context.Context, scratch string) (string, error) {
	unpacked, err := Packages{
		Release: "bookworm",
		Whole:   []string{"systemd-resolved", "libnss-resolve", "dbus-daemon", "dbus-system-bus-common", "libc-bin", "dash", "coreutils"},
	}.Download(ctx, scratch)
	if err != nil {
		return "", err
	}
	root := filepath.Join(unpacked, "root")
	for _, dir := range []string{"proc", "dev", "run"} {
		err = errors.Join(err, os.MkdirAll(filepath.Join(root, dir), 0o755))
	}
	return root, err
}
