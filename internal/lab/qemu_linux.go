package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

const (
	qemuMemory = "1G"
	// Guests for tests have two CPUs, to exercise concurrency in the kernel.
	qemuProcessors = "2"
	// qemuAccel emulates all CPUs in one thread. With one thread per CPU, qemu 7.2 can keep a stale
	// translation of code that the kernel patches, which hangs the guest. On a busy machine, one
	// CPU would also spin while the other CPU's thread is descheduled.
	//
	// KVM is not used, because on some virtual machines /dev/kvm can be opened but does not work,
	// and qemu then hangs without an error.
	qemuAccel = "tcg,thread=single"
	// qemuModel is a CPU with instructions for AES-GCM, and with RDRAND so that the kernel does not
	// have to wait for entropy.
	qemuModel = "qemu64,+aes,+pclmulqdq,+ssse3,+sse4.1,+rdrand"
	// armModel is the CPU of a Raspberry Pi 5. It has 16 kB pages, runs 32-bit programs, and lacks pointer
	// authentication, which is very slow in emulation.
	armModel = "cortex-a76"
	// bootFile is the file in the initramfs with the bootOrders.
	bootFile = "/overweave.json"
	// rootTag and sharedTag are the 9p mount tags of the host's directories.
	rootTag   = "root"
	sharedTag = "shared"
	// maxConsole is the maximum number of bytes of console output that an error quotes.
	maxConsole = 4 << 10
)

// bootModules are the modules for mounting the files of the host. The kernel loads all other modules from there.
var bootModules = [...]string{"virtio_pci", "9pnet_virtio", "9p"}

// kernelArgs are the arguments of the guest's kernel on every board.
var kernelArgs = [...]string{
	"quiet", "panic=-1",
	"cryptomgr.notests", "nowatchdog", // they cost much time in emulation
}

// testMachine returns the machine for tests, which is as fast as emulation allows.
func testMachine(arch toolbox.Arch) machine {
	board := pcBoard()
	options := []string{"-smp", qemuProcessors, "-cpu", qemuModel}
	if arch == toolbox.ARM64 {
		board = armBoard()
		options = []string{"-smp", "1", "-cpu", armModel}
	}

	return machine{
		board:   board,
		options: options,
		// Hardening costs much time in emulation, and the guest runs only our tests.
		kernelArgs: []string{"mitigations=off", "init_on_alloc=0", "hardened_usercopy=off", "lsm=capability"},
		preload:    guestModules,
	}
}

// QemuGuest returns a guest that runs the [toolbox.DefaultKernel] in qemu. If that kernel has not been
// downloaded, it uses a kernel that is installed on this machine.
func QemuGuest() (Guest, error) {
	kernel := toolbox.DefaultKernel()
	guest, err := stockGuest(kernel, testMachine(kernel.Arch))
	if err != nil {
		return qemuWithKernel("/", testMachine(kernel.Arch))
	}
	return guest, nil
}

// qemuWithKernel returns a guest with qemu and the kernel below a root directory.
func qemuWithKernel(root string, m machine) (Guest, error) {
	if runtime.GOARCH != "amd64" {
		return Guest{}, fmt.Errorf("qemu guests require amd64: %w", errors.ErrUnsupported)
	}
	qemu, err := toolbox.FindProgram(m.board.qemu)
	if err != nil {
		return Guest{}, err
	}
	v, err := findKernel(root)
	if err != nil {
		return Guest{}, err
	}
	v.qemu = qemu
	v.machine = m
	return Guest{name: "qemu with " + v.kernel, launch: v.launch, emulated: true}, nil
}

// findKernel returns the newest readable kernel with modules below a root directory.
func findKernel(root string) (vm, error) {
	kernels, _ := filepath.Glob(filepath.Join(root, "boot/vmlinuz-*"))
	for _, kernel := range slices.Backward(kernels) {
		version := strings.TrimPrefix(filepath.Base(kernel), "vmlinuz-")
		modules := filepath.Join(root, "lib/modules", version)
		if _, err := os.Stat(filepath.Join(modules, "modules.dep")); err != nil {
			continue
		}
		if f, err := os.Open(kernel); err == nil {
			_ = f.Close()
			return vm{kernel: kernel, modules: modules, root: root}, nil
		}
	}
	return vm{}, fmt.Errorf("no readable kernel with its modules below %s", root)
}

// vm holds the paths of qemu, of a kernel and its modules, and of the root directory that contains
// the kernel and the modules.
type vm struct {
	qemu, kernel, modules, root string
	machine                     machine
}

// launch starts the virtual machine. Its initramfs and console log are unlinked files, so they need
// no cleanup.
func (v vm) launch(c GuestCommand) (p *GuestProcess, err error) {
	initramfs, err := nameless()
	if err != nil {
		return nil, err
	}
	defer initramfs.Close()
	if err := v.writeInitramfs(initramfs, c); err != nil {
		return nil, fmt.Errorf("initramfs: %w", err)
	}
	console, err := nameless()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(v.qemu, v.options(c)...)
	cmd.Stdout, cmd.Stderr = c.Stdout, console
	cmd.ExtraFiles = []*os.File{initramfs, console} // descriptors 3 and 4
	if err := cmd.Start(); err != nil {
		_ = console.Close()
		return nil, err
	}
	return &GuestProcess{cmd: cmd, files: []*os.File{console}, status: func(int) (int, error) { return guestResult(console) }}, nil
}

func (v vm) options(c GuestCommand) []string {
	args := slices.Concat(kernelArgs[:], v.machine.board.kernelArgs, v.machine.kernelArgs, c.kernelArgs)
	return slices.Concat(v.machine.options, []string{
		"-accel", qemuAccel, "-m", qemuMemory,
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", v.kernel, "-initrd", "/proc/self/fd/3",
		"-append", strings.Join(slices.Concat(args, []string{bootMark + "=" + bootFile, "--"}, c.BootArgs), " "),
		"-fsdev", "local,id=root,path=/,security_model=none,multidevs=remap",
		"-device", "virtio-9p-pci,fsdev=root,mount_tag=" + rootTag,
		"-fsdev", "local,id=shared,path=" + os.TempDir() + ",security_model=none,multidevs=remap",
		"-device", "virtio-9p-pci,fsdev=shared,mount_tag=" + sharedTag,
		"-serial", "file:/proc/self/fd/4", // the kernel's console
		"-chardev", "stdio,id=out,signal=off", // the command's output
	}, v.machine.board.options)
}

// writeInitramfs writes the initramfs: this program as init, its libraries, the modules for booting, and bootFile.
func (v vm) writeInitramfs(w io.Writer, c GuestCommand) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	orders := bootOrders{
		Modprobe: modprobe(v.root), Preload: v.machine.preload, Output: v.machine.board.output,
		Shared: os.TempDir(), Args: c.Args, Env: c.Env, Dir: dir,
	}

	// A guest with another architecture can run neither this program nor this machine's modprobe.
	if v.machine.board.foreign {
		self = c.Args[0]
		orders.Programs = v.root
		orders.Modprobe = []string{"/sbin/modprobe"}
	}

	libs, err := libraries(self)
	if err != nil {
		return err
	}
	orders.Modules, err = modules(v.modules, bootModules[:]...)
	if err != nil {
		return err
	}
	encoded, err := json.Marshal(orders)
	if err != nil {
		return err
	}

	var a archive
	a.copy("/init", self)
	for _, lib := range libs {
		a.copy(lib, lib)
	}
	for _, file := range orders.Modules {
		a.copy(filepath.Join("/", file), filepath.Join(v.modules, file))
	}
	a.mkdir("/dev")
	a.mkdir(rootMount)
	a.add(bootFile, encoded)
	return a.finish(w)
}

// nameless creates a temporary file without a name, which is deleted when it is closed.
func nameless() (*os.File, error) {
	f, err := os.CreateTemp("", "overweave-guest")
	if err != nil {
		return nil, err
	}
	return f, os.Remove(f.Name())
}
