package main

import (
	"cmp"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"github.com/overweave/overweave/internal/base/sockerr"
)

const localhost = "localhost"

// portAttempts limits the search for a port that is free on both loopback addresses.
const portAttempts = 10

// listeners are the sockets of one local address. The first socket's address is shown to the user.
type listeners []net.Listener

func (ls listeners) close() {
	for _, l := range ls {
		_ = l.Close()
	}
}

// listenLocally is like [net.Listen], but "localhost" and a port without an address mean both 127.0.0.1 and ::1,
// because some clients try only the first address that localhost resolves to. As in "ssh -L", ::1 is optional.
func listenLocally(address string, log *slog.Logger) (listeners, error) {
	if strings.Trim(address, "0123456789") == "" {
		address = ":" + address
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if !strings.EqualFold(cmp.Or(host, localhost), localhost) {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return nil, err
		}
		return listeners{l}, nil
	}
	for attempt := 1; ; attempt++ {
		v4, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", port))
		if err != nil {
			return nil, err
		}
		addr6 := netip.AddrPortFrom(netip.IPv6Loopback(), v4.Addr().(*net.TCPAddr).AddrPort().Port())
		v6, err := net.Listen("tcp", addr6.String())
		switch {
		case err == nil:
			return listeners{v4, v6}, nil
		case !errors.Is(sockerr.Portable(err), syscall.EADDRINUSE): // IPv6 is disabled
			return listeners{v4}, nil
		case strings.Trim(port, "0") != "" || attempt == portAttempts:
			log.Warn("another program has this port on ::1, and may get the connections to localhost", "addr", addr6)
			return listeners{v4}, nil
		}
		_ = v4.Close()
	}
}
