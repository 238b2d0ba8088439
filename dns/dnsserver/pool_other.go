//go:build !linux

package dnsserver

import (
	"errors"
	"net/netip"
)

// Only Linux has a pool of sockets. On other systems, every attempt dials its upstream.
type (
	socketPool   struct{}
	pooledSocket struct{}
)

func canPool(netip.AddrPort) bool { return false }

func (*socketPool) connect(netip.AddrPort, func([]byte, error)) (*pooledSocket, error) {
	return nil, errors.ErrUnsupported
}

func (*socketPool) release(*pooledSocket)   {}
func (*socketPool) close()                  {}
func (*pooledSocket) send([]byte) error     { return errors.ErrUnsupported }
func (*pooledSocket) localAddr() netip.Addr { return netip.Addr{} }
