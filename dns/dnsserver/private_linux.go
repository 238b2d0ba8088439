package dnsserver

import (
	"net"

	"golang.org/x/sys/unix"
)

// The kernel has the same address for ":53" and "[::]:53", but the process that inherits the sockets must
// know whether they refuse strangers. SO_KEEPALIVE has no effect on a UDP socket, so it can carry that flag.

// markPrivate makes isMarkedPrivate true for the socket and all its duplicates.
func markPrivate(udp *net.UDPConn) error {
	return withDescriptor(udp, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1) })
}

func isMarkedPrivate(udp *net.UDPConn) (marked bool, err error) {
	err = withDescriptor(udp, func(fd int) error {
		value, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE)
		marked = value != 0
		return err
	})
	return marked, err
}

func withDescriptor(udp *net.UDPConn, f func(fd int) error) error {
	raw, err := udp.SyscallConn()
	if err != nil {
		return err
	}

	var result error
	if err := raw.Control(func(fd uintptr) { result = f(int(fd)) }); err != nil {
		return err
	}
	return result
}
