package memlock

import (
	"errors"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Raise removes the limit of this process and its future children, if the kernel applies the limit
// to eBPF. Without CAP_SYS_RESOURCE, it raises the soft limit to the hard limit.
//
// Only programs call Raise. Libraries leave the limits of the process alone, and call [Explain].
func Raise() {
	limit, applies := current()
	if !applies {
		return
	}

	unlimited := unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}
	if unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unlimited) == nil {
		return
	}

	limit.Cur = limit.Max
	_ = unix.Setrlimit(unix.RLIMIT_MEMLOCK, &limit) // if the limit is too low, Explain says so
}

// Explain takes the error from creating an eBPF program or map. If the limit has caused the error,
// Explain returns an error that wraps [ErrExhausted]. Otherwise it returns err.
func Explain(err error) error {
	if !errors.Is(err, unix.EPERM) {
		return err
	}

	// The kernel returns EPERM both for the limit and for missing capabilities.
	limit, applies := current()
	if !applies || !privileged() {
		return err
	}

	return fmt.Errorf("%w (%d KiB); raise it with LimitMEMLOCK=infinity in the systemd unit, "+
		"--ulimit memlock=-1 for a container, or ulimit -l unlimited", ErrExhausted, limit.Cur>>10)
}

// current returns the limit, and whether it restricts eBPF.
func current() (limit unix.Rlimit, applies bool) {
	var name unix.Utsname
	_ = unix.Uname(&name) // cannot fail with a valid pointer
	if !chargesEBPF(unix.ByteSliceToString(name.Release[:])) {
		return limit, false
	}

	err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit)
	return limit, err == nil && limit.Cur != unix.RLIM_INFINITY
}

// privileged reports whether the calling thread may use eBPF. It asks for the program with ID 0, which
// does not exist. That request allocates nothing, and the kernel checks the capabilities first.
func privileged() bool {
	var id uint32
	_, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_GET_FD_BY_ID, uintptr(unsafe.Pointer(&id)), unsafe.Sizeof(id))
	return errno == unix.ENOENT
}
