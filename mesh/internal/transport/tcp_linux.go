package transport

import (
	"cmp"
	"encoding/binary"
	"net"
	"os"
	"syscall"
	"unsafe"
)

// minRetransmissions is how often data must have been resent before a host counts as dead.
const minRetransmissions = 3

// Unanswered reports whether the remote host has failed to acknowledge several retransmissions in a
// row.
func Unanswered(c net.Conn) bool {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	var info [4]byte // struct tcp_info begins with tcpi_state, tcpi_ca_state, tcpi_retransmits, tcpi_probes
	err = raw.Control(func(fd uintptr) {
		v, _ := syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_INFO)
		binary.NativeEndian.PutUint32(info[:], uint32(v))
	})
	// If the local address is gone, the kernel cannot send at all and counts probes instead.
	return err == nil && max(info[2], info[3]) >= minRetransmissions
}

// acknowledged reports whether the socket's send queue, which includes unacknowledged data, is empty.
func acknowledged(c net.Conn) bool {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return false
	}
	queued := int32(-1)
	_ = raw.Control(func(fd uintptr) { // on failure, queued keeps its value
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&queued)))
	})
	return queued == 0
}

// maxSegment is the segment size that fits into the 576 bytes that every IPv4 host must accept
// (RFC 9293, section 3.7.1).
const maxSegment = 536

// ClampMSS limits the segment size of a socket that is about to connect or is listening.
//
// If a router on the path has a small MTU and its ICMP errors are lost, TCP stalls forever at the
// first full-sized segment. Linux can probe for the MTU, but only if a system-wide setting enables it.
// Gossip needs little bandwidth, so it simply uses segments that fit any path. The limit is announced
// in the SYN, so it covers both directions even if the other end runs an older version.
func ClampMSS(raw syscall.RawConn) (err error) {
	controlErr := raw.Control(func(fd uintptr) {
		err = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, maxSegment)
	})
	return cmp.Or(controlErr, os.NewSyscallError("setsockopt TCP_MAXSEG", err))
}
