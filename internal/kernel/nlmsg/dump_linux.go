package nlmsg

import (
	"errors"
	"os"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// largestDump is the kernel's limit for one datagram of a dump.
const largestDump = 32 << 10

// Dump is like [Request] for a dump whose messages may be larger than a page.
//
// The kernel fits the datagrams of a dump to the largest buffer with which the socket has ever been read, and fails if
// a message does not fit. Package netlink reads with buffers that are only just large enough.
func Dump(c *netlink.Conn, kind netlink.HeaderType, parts ...[]byte) ([]netlink.Message, error) {
	list, err := Request(c, kind, netlink.Dump, parts...)
	if !errors.Is(err, unix.EMSGSIZE) {
		return list, err
	}
	if err := announceLargeBuffer(c); err != nil {
		return nil, err
	}
	return Request(c, kind, netlink.Dump, parts...)
}

// announceLargeBuffer reads the acknowledgement of an empty request into a buffer of the largest size.
func announceLargeBuffer(c *netlink.Conn) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	_, err = c.Send(netlink.Message{Header: netlink.Header{Type: netlink.Noop, Flags: netlink.Request | netlink.Acknowledge}})
	if err != nil {
		return err
	}
	var errRead error
	err = raw.Control(func(fd uintptr) { // the acknowledgement is already queued
		_, errRead = unix.Read(int(fd), make([]byte, largestDump))
	})
	return errors.Join(err, os.NewSyscallError("read", errRead))
}
