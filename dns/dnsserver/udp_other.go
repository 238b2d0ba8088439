//go:build !linux

package dnsserver

import (
	"net"
	"net/netip"

	"github.com/miekg/dns"
)

// udpSocket reads and writes one datagram at a time. The Linux version documents the methods.
type udpSocket struct {
	conn *net.UDPConn
	buf  []byte
}

type udpPath struct{ session *dns.SessionUDP }

func (p *udpPath) client() netip.Addr {
	return clientOf(p.session.RemoteAddr().(*net.UDPAddr).AddrPort())
}

func newUDPSocket(conn *net.UDPConn) (*udpSocket, error) {
	return &udpSocket{conn: conn, buf: make([]byte, maxDatagram)}, nil
}

func (s *udpSocket) read() ([]datagram, error) {
	n, session, err := dns.ReadFromSessionUDP(s.conn, s.buf)
	if err != nil {
		return nil, err
	}
	return []datagram{{s.buf[:n], udpPath{session}}}, nil
}

func (s *udpSocket) write(responses ...datagram) {
	for _, d := range responses {
		_, _ = dns.WriteToSessionUDP(s.conn, d.data, d.path.session)
	}
}
