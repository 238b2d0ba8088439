package lab

import (
	"slices"
	"strings"
)

// EmulatorOptions returns qemu's options for an amd64 machine without devices, whose kernel gets further arguments.
// The caller adds the kernel, the memory and a serial port for the console.
func EmulatorOptions(more ...string) []string {
	return []string{
		"-accel", qemuAccel, "-cpu", qemuModel, "-smp", qemuProcessors,
		"-nodefaults", "-no-user-config", "-display", "none",
		"-append", strings.Join(slices.Concat(kernelArgs[:], pcArgs[:], more), " "),
	}
}
