package docker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// podmanConfig is containers.conf. Its arguments are the directories of Podman's programs and of its state.
const podmanConfig = `[containers]
default_ulimits = []
log_driver = "k8s-file"
[engine]
helper_binaries_dir = ["%[1]s/lib/podman", "%[1]s/bin"]
conmon_path = ["%[1]s/bin/conmon"]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
runtime = "runc"
[network]
network_backend = "netavark"
firewall_driver = "iptables"
network_config_dir = "%[2]s/networks"
netavark_plugin_dirs = ["%[2]s/plugins"]
`

// podmanScript runs Podman, and has the same arguments as podmanConfig. Podman finds Debian's runc in
// the search path; the runc of conda-forge may need a newer libseccomp than its package requires.
const podmanScript = `#!/bin/sh
export CONTAINERS_CONF="%[2]s/containers.conf" PODMAN_IGNORE_CGROUPSV1_WARNING=1
exec "%[1]s/bin/podman" --root "%[2]s/storage" --runroot /run/containers/storage --storage-driver vfs "$@"
`

// InstallPodman gives the host the command podman, with the image [Image]. The program plugin becomes the
// network driver with the given name. Podman's state is below h.Dir.
func (h *Host) InstallPodman(ctx context.Context, driver, plugin string) error {
	env, err := toolbox.Podman().Path()
	if err != nil {
		return err
	}
	dir := filepath.Join(h.Dir, "podman")
	err = errors.Join(
		os.MkdirAll(filepath.Join(dir, "bin"), 0o755),
		os.MkdirAll(filepath.Join(dir, "plugins"), 0o755),
		os.Symlink(plugin, filepath.Join(dir, "plugins", driver)),
		os.WriteFile(filepath.Join(dir, "policy.json"), []byte(`{"default": [{"type": "insecureAcceptAnything"}]}`), 0o644),
		os.WriteFile(filepath.Join(dir, "containers.conf"), fmt.Appendf(nil, podmanConfig, env, dir), 0o644),
		os.WriteFile(filepath.Join(dir, "podman.sh"), fmt.Appendf(nil, podmanScript, env, dir), 0o644))
	if err != nil {
		return err
	}
	h.path = filepath.Join(dir, "bin") + string(filepath.ListSeparator) + h.path
	files, err := h.Busybox(ctx)
	if err != nil {
		return err
	}
	// Running a program that this process has written could fail with ETXTBSY if another test forks
	// meanwhile, so a child process installs it. The tmpfs is needed because Podman writes a cache
	// to /var/lib/containers regardless of its storage directory.
	const script = `cd "$0" && install podman.sh bin/podman && mount -t tmpfs tmpfs /var/lib && podman import --signature-policy policy.json - "$1"`
	load := h.Command(ctx, "sh", "-c", script, dir, Image)
	load.Stdin = bytes.NewReader(files)
	if out, err := load.CombinedOutput(); err != nil {
		return fmt.Errorf("image for Podman: %w: %s", err, out)
	}
	return nil
}
