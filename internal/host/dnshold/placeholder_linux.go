package dnshold

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

// openPlaceholders binds UDP port 53 of each address to a socket that nobody reads, so that the kernel does
// not refuse queries. It skips the addresses that it cannot bind, usually because another server has the port.
//
// There is no placeholder for TCP, because a listener would keep every other server from binding the port.
func openPlaceholders(addrs []netip.Addr) (closeAll func()) {
	var sockets []int
	for _, addr := range addrs {
		if fd, err := openPlaceholder(addr); err == nil {
			sockets = append(sockets, fd)
		}
	}

	return func() {
		for _, fd := range sockets {
			_ = unix.Close(fd)
		}
	}
}

func openPlaceholder(addr netip.Addr) (fd int, err error) {
	domain := unix.AF_INET6
	var local unix.Sockaddr = &unix.SockaddrInet6{Addr: addr.As16(), Port: dnsPort}
	if addr.Is4() {
		domain = unix.AF_INET
		local = &unix.SockaddrInet4{Addr: addr.As4(), Port: dnsPort}
	}

	fd, err = unix.Socket(domain, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}

	// A server that sets this option too, as dnsmasq does, can start meanwhile. If such a server already has
	// the wildcard address, the placeholder keeps it from denying the overlay's names.
	err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	if err == nil {
		err = unix.Bind(fd, local)
	}
	if err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	return fd, nil
}
