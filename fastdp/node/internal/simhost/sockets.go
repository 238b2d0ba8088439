package simhost

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/internal/rig/udpsim"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/sleeve"
)

// sockets are the daemon's sockets on the underlay, which a handover keeps. They queue their input while no daemon reads it.
type sockets struct {
	listener net.Listener
	backlog  *fakehost.Queue[net.Conn]

	udp       *udpsim.Socket
	datagrams *fakehost.Queue[sleeve.Message]
}

func newSockets(h *Host) (*sockets, error) {
	at := netip.AddrPortFrom(h.addr, mesh.DefaultPort)
	listener, err := h.net.tcp.Host(h.addr).Listen(context.Background(), at)
	if err != nil {
		return nil, err
	}
	udp, err := h.net.udp.HostAt(h.addr).Listen(at)
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}

	s := &sockets{
		listener:  listener,
		backlog:   fakehost.NewQueue[net.Conn](),
		udp:       udp,
		datagrams: fakehost.NewQueue[sleeve.Message](),
	}
	go s.accept()
	go receive(udp, s.datagrams.Push)
	return s, nil
}

// accept fills the backlog until the listener is closed, and then closes the connections in it.
func (s *sockets) accept() {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			break
		}
		s.backlog.Push(conn)
	}

	for _, conn := range s.backlog.Take(fakehost.QueueLimit) {
		_ = conn.Close()
	}
}

// receive passes the datagrams of a socket to handle, which may retain them, until the socket is closed.
func receive(socket *udpsim.Socket, handle func(sleeve.Message)) {
	for {
		var batch [1]sleeve.Message
		if _, err := socket.ReadBatch(0, batch[:]); err != nil {
			return
		}
		handle(batch[0])
	}
}

// close ignores errors, because simulated sockets report none.
func (s *sockets) close() {
	_ = s.listener.Close()
	_ = s.udp.Close()
}

// udpConn implements [sleeve.Conn].
type udpConn struct {
	handle
	*sockets
}

func (p *process) listenUDP(netip.AddrPort) (sleeve.Conn, error) {
	return udpConn{p.newHandle(), p.sockets}, nil
}

func (c udpConn) Queues() int                        { return 1 }
func (c udpConn) LocalAddr() netip.AddrPort          { return c.udp.LocalAddr() }
func (c udpConn) PathMTU(to netip.Addr) (int, error) { return c.udp.PathMTU(to) }

func (c udpConn) ReadBatch(_ int, msgs []sleeve.Message) (int, error) {
	received, err := c.datagrams.Read(c.Handle, len(msgs))
	for i, m := range received {
		m.Data = append(msgs[i].Data[:0], m.Data...)
		msgs[i] = m
	}
	return len(received), err
}

func (c udpConn) WriteBatch(msgs []sleeve.Message) (int, error) {
	host := c.process.kernel.host
	for i, m := range msgs {
		host.net.observer.Exposed(host, m.Data)

		m.Data = slices.Clone(m.Data)
		err := c.Output(func() {
			_, _ = c.udp.WriteBatch([]sleeve.Message{m}) // like a router, the network may drop the datagram
		})
		if err != nil {
			return i, err
		}
	}
	return len(msgs), nil
}
