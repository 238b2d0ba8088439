package udpsim

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/sleeve"
)

const (
	queueLen       = 1024 // datagrams; more are dropped
	firstEphemeral = 49152
	defaultTTL     = 64
)

// A Socket is a UDP socket of a host. It implements [sleeve.PunchConn] and [sleeve.ClassConn].
type Socket struct {
	net   *Network
	local netip.AddrPort

	// guarded by the network's mutex
	host     *Host
	port     uint16
	queue    []packet
	closed   bool
	readable sync.Cond
}

// Listen opens a socket. With an unspecified address, the socket uses all addresses of the host. Port 0
// selects a free port. The error wraps [syscall.EADDRINUSE] if the port is in use.
func (h *Host) Listen(addr netip.AddrPort) (*Socket, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	port := addr.Port()
	for tries := 0; addr.Port() == 0 && tries < 1<<16-firstEphemeral && (port == 0 || h.sockets[port] != nil); tries++ {
		h.lastPort = max(h.lastPort+1, firstEphemeral)
		port = h.lastPort
	}
	if h.sockets[port] != nil {
		return nil, fmt.Errorf("listen on %s: %w", addr, syscall.EADDRINUSE)
	}
	s := &Socket{net: h.net, local: netip.AddrPortFrom(addr.Addr(), port), host: h, port: port}
	s.readable.L, h.sockets[port] = &h.net.mu, s
	return s, nil
}

// Move makes the socket send and receive at a port of another host. LocalAddr does not change.
func (s *Socket) Move(h *Host, port uint16) {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	delete(s.host.sockets, s.port)
	s.host, s.port, h.sockets[port] = h, port, s
}

// WriteBatch implements [sleeve.Conn].
func (s *Socket) WriteBatch(msgs []sleeve.Message) (int, error) {
	for i, m := range msgs {
		if err := s.WriteTTL(m, defaultTTL); err != nil {
			return i, err
		}
	}
	return len(msgs), nil
}

// WriteTTL implements [sleeve.PunchConn].
func (s *Socket) WriteTTL(m sleeve.Message, ttl int) error {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	h, source := s.host, m.Local
	if !source.IsValid() || !s.local.Addr().IsUnspecified() {
		source = h.source(m.Remote.Addr())
	}
	p := packet{from: netip.AddrPortFrom(source, s.port), to: m.Remote, ttl: ttl, class: m.Class, dontFragment: m.DontFragment, data: m.Data}
	switch {
	case s.closed:
		return net.ErrClosed
	case !source.IsValid():
		return syscall.ENETUNREACH
	case !slices.Contains(h.addrs, source) || source.Is6() != m.Remote.Addr().Is6():
		return syscall.EINVAL
	case len(m.Data) > sleeve.MaxDatagram, m.DontFragment && len(m.Data)+ipOverhead > s.net.conditions.mtu():
		return syscall.EMSGSIZE
	case !h.NoUDP:
		h.flows[flow{p.from, p.to}] = time.Now()
		h.realm(source).route(p)
	}
	return nil
}

// enqueue adds a copy of a packet to the receive queue, unless the queue is full.
func (s *Socket) enqueue(p packet) {
	if len(s.queue) == queueLen {
		return
	}
	var buf []byte
	if last := len(s.net.free) - 1; last >= 0 {
		buf, s.net.free = s.net.free[last], s.net.free[:last]
	}
	p.data = append(buf, p.data...)
	s.queue = append(s.queue, p)
	s.readable.Signal()
}

// ReadBatch implements [sleeve.Conn].
func (s *Socket) ReadBatch(_ int, msgs []sleeve.Message) (int, error) {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	for len(s.queue) == 0 && !s.closed {
		s.readable.Wait()
	}
	if s.closed {
		return 0, net.ErrClosed
	}
	n := min(len(msgs), len(s.queue))
	for i, p := range s.queue[:n] {
		msgs[i].Data, msgs[i].Remote, msgs[i].Class = append(msgs[i].Data[:0], p.data...), p.from, p.class
		msgs[i].Local = p.to.Addr()
		s.net.free = append(s.net.free, p.data[:0])
	}
	s.queue = slices.Delete(s.queue, 0, n)
	return n, nil
}

// OpenSpare implements [sleeve.PunchConn].
func (s *Socket) OpenSpare() (sleeve.Conn, error) {
	return s.host.Listen(netip.AddrPortFrom(s.local.Addr(), 0))
}

// Queues implements [sleeve.Conn].
func (s *Socket) Queues() int { return 1 }

// ReadsClass implements [sleeve.ClassConn].
func (s *Socket) ReadsClass() bool { return true }

// PathMTU implements [sleeve.Conn].
func (s *Socket) PathMTU(netip.Addr) (int, error) {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	return s.net.conditions.mtu(), nil
}

// LocalAddr implements [sleeve.Conn].
func (s *Socket) LocalAddr() netip.AddrPort { return s.local }

// Close implements [sleeve.Conn].
func (s *Socket) Close() error {
	s.net.mu.Lock()
	defer s.net.mu.Unlock()
	if !s.closed {
		s.closed = true
		delete(s.host.sockets, s.port)
		s.readable.Broadcast()
	}
	return nil
}
