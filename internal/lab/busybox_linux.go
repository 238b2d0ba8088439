package lab

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// busyboxInit starts the init script of a Machine.
const busyboxInit = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
echo /bin/modprobe > /proc/sys/kernel/modprobe
depmod
stty -echo
`

// A Machine is a minimal virtual machine for qemu. It contains only a stock kernel, some of its modules,
// a static BusyBox, and the DHCP script from Debian's udhcpc package. Unlike a [Guest], it shares no files
// with this machine, so a test may remove or change modules. Its console is qemu's standard input and output.
type Machine struct {
	Kernel toolbox.StockKernel
	// Modules are installed below /lib/modules with their dependencies, and the kernel loads them on demand.
	Modules []string
	// Files maps further paths to their contents. They are executable, and may replace a module.
	Files map[string][]byte
	// Memory is the size of the RAM, such as "256M".
	Memory string
	// Script is a shell script, after which the machine powers off.
	Script string
}

// BusyboxVM prepares a [Machine] with the virtio network driver, like [Machine.Prepare].
func BusyboxVM(dir, script string) (command []string, err error) {
	m := Machine{
		Kernel:  toolbox.DefaultKernel(),
		Modules: []string{"virtio_pci", "virtio_net"},
		Memory:  "256M",
		Script:  "modprobe -a virtio_pci virtio_net\n" + script,
	}
	return m.Prepare(dir)
}

// Prepare writes the machine's files to dir, where all users may read them, and returns qemu's command line.
func (m Machine) Prepare(dir string) (command []string, err error) {
	qemu, err := toolbox.FindProgram(qemuProgram)
	if err != nil {
		return nil, err
	}
	root, err := m.Kernel.Tool().Path()
	if err != nil {
		return nil, err
	}
	v, err := findKernel(root)
	if err != nil {
		return nil, err
	}
	initramfs, err := m.initramfs(v)
	if err != nil {
		return nil, err
	}

	kernel, err := os.ReadFile(v.kernel)
	for name, data := range map[string][]byte{"kernel": kernel, "initramfs": initramfs} {
		path := filepath.Join(dir, name)
		err = errors.Join(err, os.WriteFile(path, data, 0o600), os.Chmod(path, 0o644)) // override the umask
	}

	return slices.Concat([]string{qemu}, EmulatorOptions("PATH=/bin"), []string{
		"-m", m.Memory, "-no-reboot", "-serial", "stdio",
		"-kernel", filepath.Join(dir, "kernel"), "-initrd", filepath.Join(dir, "initramfs"),
	}), err
}

func (m Machine) initramfs(v vm) ([]byte, error) {
	busybox, err := toolbox.Busybox().Path("root")
	if err != nil {
		return nil, err
	}
	files, err := modules(v.modules, m.Modules...)
	if err != nil {
		return nil, err
	}

	var a archive
	a.add("/init", []byte(busyboxInit+m.Script+"\npoweroff -f\n"))
	for _, file := range []string{"/bin/busybox", "/etc/udhcpc/default.script"} {
		a.copy(file, filepath.Join(busybox, file))
	}
	for _, file := range append(files, "modules.builtin") {
		a.copy(filepath.Join("/lib/modules", filepath.Base(v.modules), file), filepath.Join(v.modules, file))
	}
	for name, data := range m.Files { // a later entry replaces an earlier entry
		a.add(name, data)
	}
	for _, empty := range []string{"/dev", "/proc", "/run", "/sys", "/tmp"} {
		a.mkdir(empty)
	}

	var initramfs bytes.Buffer
	err = a.finish(&initramfs)
	return initramfs.Bytes(), err
}
