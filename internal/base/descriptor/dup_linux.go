package descriptor

import (
	"cmp"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Dup duplicates the descriptors of sockets or files. Unlike the File methods of package net, it returns
// files that are in non-blocking mode and stay so when their Fd method is called. The mode is shared with the
// originals, and a supervisor may have changed it.
func Dup[C syscall.Conn](conns ...C) (files []*os.File, err error) {
	for _, c := range conns {
		f, err := dup(c)
		if err != nil {
			Close(files)
			return nil, err
		}
		files = append(files, f)
	}
	return files, nil
}

func dup(c syscall.Conn) (*os.File, error) {
	conn, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	var duplicate int
	closed := conn.Control(func(fd uintptr) {
		if err = unix.SetNonblock(int(fd), true); err == nil {
			duplicate, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0)
		}
	})
	if err := cmp.Or(closed, os.NewSyscallError("fcntl", err)); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(duplicate), "duplicate"), nil
}
