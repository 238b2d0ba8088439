package lab

import (
	"context"
	"os"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

const (
	qemuProgram = "qemu-system-x86_64"
	// secondSerial is the serial line for the command's output on a PC, and in User Mode Linux.
	secondSerial = "/dev/ttyS1"
)

// pcArgs are the arguments of the kernel on a PC.
var pcArgs = [...]string{
	"console=ttyS0",
	"no_timer_check", // otherwise the kernel may mistake a slow CPU for a broken timer
	"tsc=reliable",   // otherwise each clock read is a system call that accesses an emulated device
}

// A machine holds the settings in which qemu's guests differ.
type machine struct {
	board      board
	options    []string // for qemu
	kernelArgs []string
	preload    []string // the modules to load at boot
}

// A board holds the settings that depend on the guest's architecture.
type board struct {
	qemu       string   // the name of the emulator
	options    []string // they must connect the character device "out" to the serial line for output
	kernelArgs []string
	output     string // the guest's serial line for the command's output
	foreign    bool   // the guest cannot run this machine's programs
}

func pcBoard() board {
	return board{qemu: qemuProgram, options: []string{"-serial", "chardev:out"}, kernelArgs: pcArgs[:], output: secondSerial}
}

// armBoard returns qemu's generic board for arm64. Its only serial line is the console, so the output needs a PCI card.
func armBoard() board {
	return board{
		qemu:       "qemu-system-aarch64",
		options:    []string{"-machine", "virt", "-device", "pci-serial,chardev=out"},
		kernelArgs: []string{"console=ttyAMA0"},
		output:     "/dev/ttyS0",
		foreign:    true,
	}
}

// SelectedKernel returns the stock kernel that OVERWEAVE_GUEST names, if any.
func SelectedKernel() (k toolbox.StockKernel, ok bool) {
	for _, k := range toolbox.StockKernels() {
		if k.Name() == os.Getenv(guestVariable) {
			return k, true
		}
	}
	return toolbox.StockKernel{}, false
}

// stockGuest returns a guest that runs a stock kernel in qemu.
func stockGuest(k toolbox.StockKernel, m machine) (Guest, error) {
	root, err := k.Tool().Path()
	if err != nil {
		return Guest{}, err
	}
	return qemuWithKernel(root, m)
}

// CountingGuest returns a guest whose clock advances by one nanosecond for each instruction, so that
// the time for which its only CPU is busy does not depend on this machine's speed or load. While the
// CPU is idle, the clock follows real time.
//
// The guest runs the [toolbox.NewestKernel] with its default hardening. CountingGuest downloads that
// kernel and qemu if they are missing.
func CountingGuest(ctx context.Context) (Guest, error) {
	kernel := toolbox.NewestKernel()
	for _, tool := range []toolbox.Tool{toolbox.Qemu(), kernel.Tool()} {
		if err := tool.Fetch(ctx); err != nil {
			return Guest{}, err
		}
	}

	return stockGuest(kernel, machine{
		board: pcBoard(),
		// With ERMS or FSRM, the kernel copies with "rep movsb", and qemu counts each byte as an instruction.
		//
		// The option sleep=off would skip idle time. But the guest is also idle while it waits for this
		// machine's files, so its timeouts would expire on a busy machine.
		options:    []string{"-icount", "shift=0", "-smp", "1", "-cpu", "max,-erms,-fsrm"},
		kernelArgs: []string{"nokaslr"},
		// A real machine loads these two at boot. Other modules, such as br_netfilter, add work to each
		// packet, so they must load only on demand.
		preload: []string{"tun", "aesni_intel"},
	})
}
