package udp

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"syscall"

	"github.com/overweave/overweave/internal/base/sockerr"
)

// Sizes of a socket's buffers, in bytes in each direction. Without privileges, the kernel may grant less.
const (
	socketBuffer    = 4 << 20
	minSocketBuffer = 128 << 10 // a smaller size may be below the system's default
)

// assumedMTU is the path MTU in bytes that Portable assumes, because it cannot query the system.
const assumedMTU = 1500

// Portable is a UDP socket that uses only the features of package net: one queue, one datagram per
// system call, and no offloads. It cannot set the don't-fragment bit. Instead, it rejects datagrams
// with DontFragment that exceed an MTU of 1500. On a path with a smaller MTU, the network may still
// fragment datagrams.
type Portable struct{ conn *net.UDPConn }

// isDualStack reports whether a listening address stands for all addresses of both IP families.
func isDualStack(addr netip.Addr) bool { return !addr.IsValid() || addr == netip.IPv6Unspecified() }

// ListenPortable opens a Portable. If addr has no IP address or the address [::], it listens on both
// IPv4 and IPv6 where the system supports them.
func ListenPortable(addr netip.AddrPort) (*Portable, error) {
	// Unlike net.Listen, net.ListenUDP falls back to IPv4 only if it gets no IP address.
	local := &net.UDPAddr{Port: int(addr.Port())}
	if !isDualStack(addr.Addr()) {
		local.IP = addr.Addr().Unmap().AsSlice()
		local.Zone = addr.Addr().Zone()
	}

	conn, err := net.ListenUDP("udp", local)
	if err != nil {
		return nil, fmt.Errorf("sleeve: %w", sockerr.Portable(err))
	}
	growBuffer(conn.SetReadBuffer)
	growBuffer(conn.SetWriteBuffer)
	return &Portable{conn}, nil
}

// growBuffer sets the largest buffer size up to socketBuffer that the system accepts. Unlike Linux, macOS and
// the BSDs refuse a size above their limit instead of reducing it.
func growBuffer(set func(bytes int) error) {
	for size := socketBuffer; size >= minSocketBuffer; size /= 2 {
		if set(size) == nil {
			return
		}
	}
}

// Queues returns 1.
func (*Portable) Queues() int { return 1 }

// ReadBatch waits for one message.
func (p *Portable) ReadBatch(_ int, msgs []Message) (int, error) {
	m := &msgs[0]
	n, from, err := p.conn.ReadFromUDPAddrPort(m.Data[:cap(m.Data)])
	if err != nil {
		return 0, fmt.Errorf("sleeve: read: %w", err)
	}
	m.Data, m.Segment, m.Class = m.Data[:n], 0, 0
	m.Remote = netip.AddrPortFrom(Canonical(from.Addr()), from.Port())
	return 1, nil
}

// Canonical returns an address in the form that received datagrams use: IPv4 addresses are not
// mapped into IPv6, and a zone is an interface index.
func Canonical(a netip.Addr) netip.Addr {
	if a.Zone() == "" {
		return a.Unmap()
	}
	if i, err := net.InterfaceByName(a.Zone()); err == nil {
		return a.WithZone(strconv.Itoa(i.Index))
	}
	return a
}

// WriteBatch sends messages from the start of msgs and returns their number. The routing table selects the source address.
func (p *Portable) WriteBatch(msgs []Message) (int, error) {
	for i := range msgs {
		m := &msgs[i]
		err := error(syscall.EMSGSIZE)
		if !m.DontFragment || len(m.Data)+Overhead(m.Remote.Addr()) <= assumedMTU {
			_, err = p.conn.WriteToUDPAddrPort(m.Data, m.Remote)
		}
		if err != nil {
			return i, fmt.Errorf("sleeve: write: %w", sockerr.Portable(err))
		}
	}
	return len(msgs), nil
}

// PathMTU returns 1500.
func (*Portable) PathMTU(netip.Addr) (int, error) { return assumedMTU, nil }

// LocalAddr returns the address and port of the socket.
func (p *Portable) LocalAddr() netip.AddrPort {
	a := p.conn.LocalAddr().(*net.UDPAddr).AddrPort()
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
}

// Close closes the socket and unblocks pending calls.
func (p *Portable) Close() error {
	_ = p.conn.Close() // fails only if it is closed already
	return nil
}
