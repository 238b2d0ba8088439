package netstack

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"
)

var errNotUDP = fmt.Errorf("%w: destination is not a *net.UDPAddr with an IP address", syscall.EINVAL)

// packetConn is a UDP socket. If it is connected, Read and Write use the remote address.
type packetConn struct {
	*socket
	connected bool
}

var (
	_ net.PacketConn = (*packetConn)(nil)
	_ net.Conn       = (*packetConn)(nil)
)

func newPacketConn(s *socket) *packetConn {
	s.ep.SocketOptions().SetBroadcast(true) // as in package net
	s.localAddr = net.UDPAddrFromAddrPort(s.local())
	c := &packetConn{socket: s}
	if remote := s.remote(); remote.IsValid() {
		c.remoteAddr, c.connected = net.UDPAddrFromAddrPort(remote), true
	}
	return c
}

// ReadFrom implements [net.PacketConn]. A datagram that does not fit into b is truncated.
func (c *packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	result, err := c.receive(b)
	if err != nil {
		return 0, nil, c.fail("read", "recvfrom", err)
	}
	return result.Count, net.UDPAddrFromAddrPort(c.toAddrPort(result.RemoteAddr, nil)), nil
}

// Read implements [net.Conn]. As in package net, it returns at once if b is empty.
func (c *packetConn) Read(b []byte) (int, error) {
	if len(b) == 0 && !c.isClosed() {
		return 0, nil
	}
	result, err := c.receive(b)
	return result.Count, c.fail("read", "read", err)
}

func (c *packetConn) receive(b []byte) (result tcpip.ReadResult, err error) {
	w := tcpip.SliceWriter(b)
	err = c.wait(waiter.ReadableEvents, &c.read, func() (err tcpip.Error) {
		result, err = c.ep.Read(&w, tcpip.ReadOptions{NeedRemoteAddr: true})
		if _, truncated := err.(*tcpip.ErrBadBuffer); truncated { // b is empty
			return nil
		}
		return err
	})
	return result, err
}

// WriteTo implements [net.PacketConn]. The destination must be a [*net.UDPAddr].
func (c *packetConn) WriteTo(b []byte, to net.Addr) (int, error) {
	udp, ok := to.(*net.UDPAddr)
	if !ok || udp == nil || !udp.AddrPort().IsValid() {
		return 0, opError("write", c.network, c.localAddr, to, errNotUDP)
	}
	if c.connected {
		return 0, opError("write", c.network, c.localAddr, to, net.ErrWriteToConnected)
	}
	if ip := udp.AddrPort().Addr().Unmap(); c.network == "udp4" && !ip.Is4() {
		return 0, opError("write", c.network, c.localAddr, to, &net.AddrError{Err: "non-IPv4 address", Addr: ip.String()})
	}
	return c.send("sendto", b, to, tcpip.WriteOptions{To: fullAddress(udp.AddrPort())})
}

// Write implements [net.Conn].
func (c *packetConn) Write(b []byte) (int, error) {
	return c.send("write", b, c.remoteAddr, tcpip.WriteOptions{})
}

func (c *packetConn) send(call string, b []byte, to net.Addr, o tcpip.WriteOptions) (n int, err error) {
	var r bytes.Reader
	err = c.wait(waiter.WritableEvents, &c.write, func() tcpip.Error {
		r.Reset(b)
		written, err := c.ep.Write(&r, o)
		n = int(written)
		return err
	})
	if err != nil {
		return 0, opError("write", c.network, c.localAddr, to, callError(call, routeError(err)))
	}
	return n, nil
}

// LocalAddr implements [net.PacketConn].
func (c *packetConn) LocalAddr() net.Addr { return c.localAddr }

// RemoteAddr implements [net.Conn].
func (c *packetConn) RemoteAddr() net.Addr { return c.remoteAddr }

func fullAddress(a netip.AddrPort) *tcpip.FullAddress {
	full := &tcpip.FullAddress{Port: a.Port()}
	if ip := a.Addr().Unmap(); !ip.IsUnspecified() {
		full.Addr = toAddress(ip)
	}
	return full
}
