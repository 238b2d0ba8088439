// Package mmsg receives and sends several messages with one system call. It exists on Linux only.
package mmsg

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Header is struct mmsghdr of the kernel.
type Header struct {
	Msg unix.Msghdr
	Len uint32 // number of bytes received or sent
}

// Receive calls recvmmsg with MSG_DONTWAIT and returns the number of messages. The error is EAGAIN if there are none.
func Receive(fd uintptr, headers []Header) (int, syscall.Errno) {
	return call(false, unix.SYS_RECVMMSG, fd, headers)
}

// ReceiveRaw is like [Receive], but does not tell Go's scheduler about the system call. In an idle process,
// an ordinary system call wakes the runtime's monitor thread, which costs more CPU time than a short
// datagram does. That thread also preempts goroutines, so a busy loop must yield or make ordinary calls.
func ReceiveRaw(fd uintptr, headers []Header) (int, syscall.Errno) {
	return call(true, unix.SYS_RECVMMSG, fd, headers)
}

// SendRaw calls sendmmsg with MSG_DONTWAIT and returns the number of messages that were sent. An error is about the first
// message. It is EAGAIN if there is no room in the socket's buffer. Like [ReceiveRaw], it bypasses Go's scheduler.
func SendRaw(fd uintptr, headers []Header) (int, syscall.Errno) {
	return call(true, unix.SYS_SENDMMSG, fd, headers)
}

func call(raw bool, trap, fd uintptr, headers []Header) (int, syscall.Errno) {
	first, count := unsafe.Pointer(unsafe.SliceData(headers)), uintptr(len(headers))
	for {
		var n uintptr
		var errno syscall.Errno
		if raw {
			n, _, errno = unix.RawSyscall6(trap, fd, uintptr(first), count, unix.MSG_DONTWAIT, 0, 0)
		} else {
			n, _, errno = unix.Syscall6(trap, fd, uintptr(first), count, unix.MSG_DONTWAIT, 0, 0)
		}
		switch errno {
		case 0:
			return int(n), 0
		case unix.EINTR:
		default:
			return 0, errno
		}
	}
}
