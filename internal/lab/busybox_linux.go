package lab

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// busyboxInit starts the init script of a BusyboxVM.
const busyboxInit = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module; done
stty -echo
`

// BusyboxVM prepares a minimal virtual machine. It contains only the kernel of [QemuGuest], the
// virtio network driver, a static BusyBox, and the DHCP script from Debian's udhcpc package. The
// machine runs the given shell script and then powers off. Its console is qemu's standard input and
// output.
//
// BusyboxVM writes the machine's files to dir, where all users may read them, and returns qemu's command line.
func BusyboxVM(dir, script string) (command []string, err error) {
	busybox, err := toolbox.Busybox().Path("root")
	if err != nil {
		return nil, err
	}
	qemu, err := toolbox.FindProgram(qemuProgram)
	if err != nil {
		return nil, err
	}
	root, err := toolbox.DefaultKernel().Tool().Path()
	if err != nil {
		return nil, err
	}
	v, err := findKernel(root)
	if err != nil {
		return nil, err
	}
	drivers, err := modules(v.modules, "virtio_pci", "virtio_net")
	if err != nil {
		return nil, err
	}
	var a archive
	a.add("/init", []byte(busyboxInit+script+"\npoweroff -f\n"))
	for _, file := range []string{"/bin/busybox", "/etc/udhcpc/default.script"} {
		a.copy(file, filepath.Join(busybox, file))
	}
	for i, file := range drivers {
		a.copy(fmt.Sprintf("/modules/%02d-%s", i, filepath.Base(file)), filepath.Join(v.modules, file))
	}
	for _, empty := range []string{"/dev", "/proc", "/sys"} {
		a.mkdir(empty)
	}
	var initramfs bytes.Buffer
	kernel, err := os.ReadFile(v.kernel)
	err = errors.Join(err, a.finish(&initramfs))
	for name, data := range map[string][]byte{"kernel": kernel, "initramfs": initramfs.Bytes()} {
		path := filepath.Join(dir, name)
		err = errors.Join(err, os.WriteFile(path, data, 0o600), os.Chmod(path, 0o644)) // override the umask
	}
	return []string{
		qemu, "-accel", qemuAccel, "-cpu", qemuModel, "-smp", qemuProcessors, "-m", "256M",
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio",
		"-kernel", filepath.Join(dir, "kernel"), "-initrd", filepath.Join(dir, "initramfs"),
		"-append", strings.Join(slices.Concat(kernelArgs[:], []string{"PATH=/bin"}), " "),
	}, err
}
