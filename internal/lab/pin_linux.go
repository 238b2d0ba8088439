package lab

import (
	"fmt"
	"math"
	"os/exec"
	"runtime"

	"golang.org/x/sys/unix"
)

// startPinned starts a command that stays on one processor, as do the processes that it starts. Commands that run at the same time get
// the processors in turn, also those of other processes of this user.
func startPinned(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the command inherits the affinity of this thread
	defer runtime.UnlockOSThread()
	var allowed, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return fmt.Errorf("reading the processor affinity: %w", err)
	}
	claim, slot, err := lockSlot("processor", math.MaxInt)
	if err != nil {
		return err
	}
	defer claim.Close()
	cmd.ExtraFiles = append(cmd.ExtraFiles, claim) // the slot stays locked until the command ends
	one.Set(nthProcessor(&allowed, slot%allowed.Count()))
	if err := unix.SchedSetaffinity(0, &one); err != nil {
		return fmt.Errorf("setting the processor affinity: %w", err)
	}
	defer func() { _ = unix.SchedSetaffinity(0, &allowed) }() // it fails only if none of them is available any more
	return cmd.Start()
}

// nthProcessor returns the number of a processor in a set that has more than n.
func nthProcessor(set *unix.CPUSet, n int) int {
	for cpu := 0; ; cpu++ {
		if !set.IsSet(cpu) {
			continue
		}
		if n == 0 {
			return cpu
		}
		n--
	}
}
