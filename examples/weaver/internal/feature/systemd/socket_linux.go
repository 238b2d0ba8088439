package systemd

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// notifyTimeout limits a notification, which blocks while the socket's queue is full.
const notifyTimeout = 5 * time.Second

// notify sends one notification, with a file unless that is nil. It uses a new socket each time, because
// systemd replaces its own socket when it is re-executed.
//
// The function SdNotify of go-systemd cannot pass a file descriptor.
func (c Config) notify(state string, file *os.File) error {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	timeout := unix.NsecToTimeval(notifyTimeout.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &timeout); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	var rights []byte
	if file != nil {
		rights = unix.UnixRights(int(file.Fd()))
	}
	for {
		err := unix.Sendmsg(fd, []byte(state), rights, &unix.SockaddrUnix{Name: c.Socket}, 0)
		if err != unix.EINTR { // the kernel does not restart a call that has a timeout
			return os.NewSyscallError("sendmsg", err)
		}
	}
}

// inherit returns an inherited descriptor as a file that child processes do not get. It returns nil if
// the descriptor is closed or belongs to the Go runtime, whose descriptors are all closed on exec.
func inherit(fd int, name string) *os.File {
	if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err != nil || flags&unix.FD_CLOEXEC != 0 {
		return nil
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), name)
}
