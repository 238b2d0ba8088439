package transport

import (
	"net"
	"net/netip"
)

// AddrPortOf returns the address of a TCP endpoint, or the zero value for any other kind of address.
func AddrPortOf(a net.Addr) netip.AddrPort {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.AddrPort{}
	}
	ap := tcp.AddrPort()
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}

// sourceFor returns the source address that the routing table chooses for remote, or the zero value
// if there is no route.
func sourceFor(remote netip.AddrPort) netip.Addr {
	c, err := net.Dial("udp", remote.String()) // sends nothing
	if err != nil {
		return netip.Addr{}
	}
	defer func() { _ = c.Close() }()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}
