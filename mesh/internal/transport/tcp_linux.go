package transport

import (
	"encoding/binary"
	"net"
	"syscall"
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
