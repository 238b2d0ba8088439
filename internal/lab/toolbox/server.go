package toolbox

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/overweave/overweave/internal/lab/debian"
)

//go:embed server.sh
var serverScript string

// Server is an installed server of Debian's current stable release, for qemu: the files "disk", "kernel" and
// "initramfs". Unlike the other tools, it needs root, because the packages' scripts run in a chroot.
func Server() Tool {
	return Tool{name: "server", version: NewestKernel().Release, recipe: serverScript, build: installServer}
}

func installServer(ctx context.Context, scratch string) (string, error) {
	if runtime.GOARCH != "amd64" || os.Geteuid() != 0 {
		return "", fmt.Errorf("installing a server requires root on amd64: %w", errors.ErrUnsupported)
	}

	tools, err := debian.Packages{
		Whole:    []string{"mmdebstrap", "e2fsprogs"},
		Bare:     []string{"mmdebstrap", "debian-archive-keyring"}, // even if they are installed, because server.sh names their files
		Programs: []string{"usr/sbin/mke2fs"},
	}.Download(ctx, filepath.Join(scratch, "tools"))
	if err != nil {
		return "", err
	}

	// The namespaces end the chroot's mounts and processes, also if the installation is interrupted.
	fmt.Println("installing Debian into a disk image for tests; this takes about four minutes and 2 GB, once")
	err = run(ctx, scratch, nil, "unshare", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc",
		"sh", "-c", serverScript, "server.sh", NewestKernel().Release, tools)

	return filepath.Join(scratch, "result"), err
}
