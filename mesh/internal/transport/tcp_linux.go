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

// control calls f with the socket of c, unless c is closed or is not a TCP connection.
func control(c net.Conn, f func(fd uintptr)) {
	if tcp, ok := c.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(f)
		}
	}
}

// Unanswered reports whether the remote host has failed to acknowledge several retransmissions in a
// row.
func Unanswered(c net.Conn) bool {
	var info [4]byte // struct tcp_info begins with tcpi_state, tcpi_ca_state, tcpi_retransmits, tcpi_probes
	control(c, func(fd uintptr) {
		v, _ := syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_INFO)
		binary.NativeEndian.PutUint32(info[:], uint32(v))
	})
	// If the local address is gone, the kernel cannot send at all and counts probes instead.
	return max(info[2], info[3]) >= minRetransmissions
}

// acknowledged reports whether the socket's send queue, which includes unacknowledged data, is empty.
func acknowledged(c net.Conn) bool {
	queued := int32(-1)
	control(c, func(fd uintptr) { // on failure, queued keeps its value
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&queued)))
	})
	return queued == 0
}

// limitUnsent keeps the backlog of a busy connection out of the socket and in the outbox, where gossip
// can overtake stream frames. The limit lasts 2 ms at 1 Gbit/s, which is enough to wake the writer.
func limitUnsent(c net.Conn) {
	const tcpNotsentLowat, limit = 25, 256 << 10 // package syscall lacks TCP_NOTSENT_LOWAT
	control(c, func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpNotsentLowat, limit) })
}

// maxSegment is the segment size that fits into the 576 bytes that every IPv4 host must accept
// (RFC 9293, section 3.7.1).
const maxSegment = 536

// ClampMSS limits the segment size of a socket that is about to connect or is listening.
//
// If a router on the path has a small MTU and its ICMP errors are lost, TCP stalls forever at the
// first full-sized segment. Linux can probe for the MTU, but only if a system-wide setting enables it.
// Gossip needs little bandwidth, so it simply uses segments that fit any path. The limit is announced
// in the SYN, so it covers both directions even if the other end runs Weave Net.
func ClampMSS(raw syscall.RawConn) (err error) {
	controlErr := raw.Control(func(fd uintptr) {
		err = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, maxSegment)
	})
	return cmp.Or(controlErr, os.NewSyscallError("setsockopt TCP_MAXSEG", err))
}
