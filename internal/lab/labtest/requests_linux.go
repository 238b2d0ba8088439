package labtest

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
)

// requestCalls are the system calls that CountRequests counts. A large dump needs many calls to receive it.
// The list must not have calls that Go makes with RawSyscall, such as socket: a garbage collection would wait
// for the intercepted call, while the goroutine that lets the call continue is stopped.
var requestCalls = []uint32{unix.SYS_BPF, unix.SYS_SENDMSG, unix.SYS_SENDTO, unix.SYS_RECVMSG, unix.SYS_RECVFROM}

// SkipUnlessCountable skips the test on an architecture where CountRequests would miss socket calls.
func SkipUnlessCountable(t testing.TB) {
	t.Helper()
	if runtime.GOARCH == "386" {
		t.Skip("on 386, Go makes all socket calls through socketcall, which cannot be counted")
	}
}

// CountRequests calls f in a namespace, and returns the number of system calls that f makes to eBPF
// or to send and receive socket messages. It does not count the calls of other goroutines. f runs
// in a new goroutine, so it must not call t.FailNow.
func CountRequests(t testing.TB, ns *lab.Namespace, f func()) int {
	t.Helper()
	var count atomic.Int64
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // a filter cannot be removed, so the thread exits with this goroutine
		done <- ns.Do(func() error {
			listener, err := interceptRequests(0)
			if err == nil {
				go countNotifications(listener, &count)
				f()
			}
			return err
		})
	}()
	err := <-done
	if errors.Is(err, errors.ErrUnsupported) {
		Unavailable(t, err)
	}
	if err != nil {
		t.Fatal(err)
	}
	return int(count.Load())
}

// CountAllRequests is like CountRequests, but counts the calls of all goroutines until the process
// exits. That slows down all later tests and works only once, so use it in a dedicated package.
func CountAllRequests(t testing.TB) *atomic.Int64 {
	t.Helper()
	listener, err := interceptRequests(unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH)
	if err != nil {
		Unavailable(t, err)
	}
	count := new(atomic.Int64)
	go countNotifications(listener, count)
	return count
}

// interceptRequests makes each of the calling thread's requestCalls wait for the returned seccomp listener.
func interceptRequests(flags uintptr) (listener int, err error) {
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the number of the call
	for _, call := range requestCalls {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: call, Jf: 1}, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without the second flag, a signal would restart a call that has already been counted.
	flags |= unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, fmt.Errorf("count system calls with seccomp: %w: %w", errors.ErrUnsupported, errno)
	}
	return int(fd), nil
}

// countNotifications counts the intercepted calls and lets them continue, until their thread has exited.
func countNotifications(listener int, count *atomic.Int64) {
	defer unix.Close(listener)
	for {
		fds := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if _, _ = unix.Poll(fds, -1); fds[0].Revents&unix.POLLHUP != 0 {
			return
		}
		var call [10]uint64 // a struct seccomp_notif, which starts with its ID
		if fds[0].Revents&unix.POLLIN == 0 || !ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			continue // a signal has interrupted this goroutine, or the call
		}
		count.Add(1)
		response := struct {
			id, value    uint64
			errno, flags uint32
		}{id: call[0], flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response))
	}
}

// ioctl repeats a request while signals interrupt it, and reports whether it has succeeded.
func ioctl(fd int, request uintptr, arg unsafe.Pointer) bool {
	for {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(arg)); errno != unix.EINTR {
			return errno == 0
		}
	}
}
