package udp

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// endpoint is one of the kernel sockets of a Socket.
type endpoint struct {
	conn   *net.UDPConn
	raw    syscall.RawConn
	v6     bool
	reader *batchReader

	gsoErr   error // why segmentation offload (UDP_SEGMENT) is not used
	noGSO    noGSO
	groErr   error // why receive offload (UDP_GRO) is not used
	classErr error // why the traffic class of received datagrams is not known
}

// openEndpoint opens a kernel socket. discover is a value of IP_MTU_DISCOVER. The first endpoint of
// a Socket is opened with join set to false. It binds without SO_REUSEPORT, so that it fails if the
// port is in use, and sets the option afterwards so that the other endpoints can share the port.
func openEndpoint(addr netip.AddrPort, discover int, join bool) (*endpoint, error) {
	network := "udp4"
	if addr.Addr().Is6() {
		network = "udp"
	}

	// The family of the socket can differ from the family of addr, because package net opens an IPv4
	// socket for [::] on a kernel without IPv6.
	config := net.ListenConfig{Control: func(opened, _ string, raw syscall.RawConn) error {
		return control(raw, func(fd int) error { return setOptions(fd, opened == "udp6", discover, join) })
	}}
	conn, err := config.ListenPacket(context.Background(), network, addr.String())
	if err != nil {
		return nil, err
	}
	return newEndpoint(conn.(*net.UDPConn), discover)
}

// newEndpoint takes ownership of a bound socket. It sets all options, because the socket may come
// from another release.
func newEndpoint(conn *net.UDPConn, discover int) (_ *endpoint, err error) {
	e := &endpoint{conn: conn, v6: boundAddr(conn).Addr().Is6()}
	if e.raw, err = conn.SyscallConn(); err == nil {
		err = control(e.raw, func(fd int) error { return setOptions(fd, e.v6, discover, true) })
	}
	if err != nil {
		_ = e.conn.Close()
		return nil, err
	}
	e.reader = newBatchReader()
	e.enableOffloads()
	return e, nil
}

// local returns the address and the port to which the endpoint is bound. It keeps the zone of an
// IPv6 address as it was requested.
func (e *endpoint) local(requested netip.Addr) netip.AddrPort {
	if !e.v6 {
		return boundAddr(e.conn)
	}
	return netip.AddrPortFrom(requested, boundAddr(e.conn).Port())
}

func boundAddr(conn *net.UDPConn) netip.AddrPort { return conn.LocalAddr().(*net.UDPAddr).AddrPort() }

// control calls f with the file descriptor of a socket.
func control(raw syscall.RawConn, f func(fd int) error) error {
	var err error
	if cerr := raw.Control(func(fd uintptr) { err = f(int(fd)) }); cerr != nil {
		return cerr
	}
	return err
}

func setOptions(fd int, v6 bool, discover int, join bool) error {
	if join {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1); err != nil {
			return fmt.Errorf("share port: %w", err)
		}
	}
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, discover); err != nil {
		return fmt.Errorf("set don't-fragment: %w", err)
	}
	if v6 { // the IPv4 and IPv6 options use the same values
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, discover); err != nil {
			return fmt.Errorf("set don't-fragment: %w", err)
		}
	}

	// Received datagrams report their destination address. On an IPv6 socket, that covers IPv4 too. Without
	// the address, links still work unless the host has several uplinks behind NAT.
	if v6 {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
	} else {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
	}

	for _, option := range [][2]int{{unix.SO_RCVBUFFORCE, unix.SO_RCVBUF}, {unix.SO_SNDBUFFORCE, unix.SO_SNDBUF}} {
		if unix.SetsockoptInt(fd, unix.SOL_SOCKET, option[0], socketBuffer) != nil { // requires CAP_NET_ADMIN
			_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, option[1], socketBuffer)
		}
	}
	return nil
}

// enableOffloads enables the offloads that the kernel supports, and records why the remaining
// offloads are unavailable.
func (e *endpoint) enableOffloads() {
	_ = control(e.raw, func(fd int) error {
		_, err := unix.GetsockoptInt(fd, unix.SOL_UDP, unix.UDP_SEGMENT)
		e.gsoErr = os.NewSyscallError("UDP_SEGMENT", err)
		e.groErr = os.NewSyscallError("UDP_GRO", unix.SetsockoptInt(fd, unix.SOL_UDP, unix.UDP_GRO, 1))
		e.classErr = os.NewSyscallError("IP_RECVTOS", unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTOS, 1))
		if e.v6 && e.classErr == nil {
			e.classErr = os.NewSyscallError("IPV6_RECVTCLASS", unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVTCLASS, 1))
		}
		return nil
	})
}
