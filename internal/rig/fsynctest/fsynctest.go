// Package fsynctest lets a test check that code waits for the disk. A missing fsync has no visible
// effect before a power failure, so the test makes the call fail and expects to get its error.
package fsynctest

import (
	"runtime"
	"testing"
)

// Fail calls f in a goroutine for which fsync and fdatasync fail with EIO, and returns the result of
// f. Other goroutines are not affected. Fail skips the test on systems without seccomp.
func Fail(t testing.TB, f func() error) error {
	t.Helper()

	var unsupported, result error
	done := make(chan struct{})
	go func() {
		defer close(done)

		// The filter cannot be removed, so the thread stays locked and exits with the goroutine.
		runtime.LockOSThread()
		unsupported = filterThread()
		if unsupported == nil {
			result = f()
		}
	}()
	<-done

	if unsupported != nil {
		t.Skip("cannot make fsync fail:", unsupported)
	}
	return result
}
