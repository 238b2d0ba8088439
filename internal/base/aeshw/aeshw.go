// Package aeshw detects hardware support for AES-GCM.
package aeshw

import (
	"runtime"

	"golang.org/x/sys/cpu"
)

// Available reports whether the CPU has instructions for AES-GCM. Without them, the cipher is slow and
// does not run in constant time.
func Available() bool {
	switch runtime.GOARCH {
	case "amd64":
		return cpu.X86.HasAES && cpu.X86.HasPCLMULQDQ
	case "arm64":
		return cpu.ARM64.HasAES && cpu.ARM64.HasPMULL || runtime.GOOS == "darwin"
	case "s390x":
		return cpu.S390X.HasAESGCM
	}
	return false
}
