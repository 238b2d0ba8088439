// Package memlock handles RLIMIT_MEMLOCK, the limit on locked memory.
//
// Before Linux 5.11, the kernel adds up the eBPF programs and maps of all processes of a user, and
// compares the sum with the limit of the process that creates another program or map. The limit is
// often 64 KiB, which is enough for about six workloads with access rules. Later kernels charge
// the memory to the process's cgroup instead.
package memlock

import (
	"errors"
	"fmt"
)

// ErrExhausted means that the limit leaves no room for another eBPF program or map.
var ErrExhausted = errors.New("before Linux 5.11, eBPF counts against RLIMIT_MEMLOCK, which is exhausted")

// chargesEBPF reports whether a kernel release, such as "5.10.0-32-amd64", applies the limit to eBPF.
func chargesEBPF(release string) bool {
	var major, minor int
	if _, err := fmt.Sscanf(release, "%d.%d", &major, &minor); err != nil {
		return false
	}
	if major == 5 {
		return minor < 11
	}
	return major < 5
}
