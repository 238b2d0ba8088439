package netstack

import (
	"fmt"
	"net"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
)

// Group is a UDP socket that has joined a multicast group. Read and ReadFrom return datagrams sent
// to the group by other hosts. Write sends to the group, and WriteTo sends to any address.
type Group struct{ *packetConn }

// JoinGroup joins the multicast group at an address such as "239.1.1.1:5000". Closing the socket
// leaves the group. Several sockets can join the same group, and each receives every datagram.
func (p *Port) JoinGroup(address string) (*Group, error) {
	at, err := parse("udp", address)
	if err == nil && !at.Addr().IsMulticast() {
		err = fmt.Errorf("not a multicast address")
	}
	if err != nil {
		return nil, opError("join", "udp", nil, nil, invalid(address, err))
	}
	s, err := p.bind("udp", at, func(s *socket) {
		s.ep.SocketOptions().SetReuseAddress(true)
		s.ep.SocketOptions().SetMulticastLoop(false)
	})
	if err == nil {
		err = s.join(at.Addr())
	}
	if err != nil {
		return nil, opError("join", "udp", nil, net.UDPAddrFromAddrPort(at), err)
	}
	c := newPacketConn(s)
	c.remoteAddr = net.UDPAddrFromAddrPort(at)
	return &Group{c}, nil
}

func (s *socket) join(group netip.Addr) error {
	out := tcpip.MulticastInterfaceOption{NIC: nic}
	if err := s.ep.SetSockOpt(&out); err != nil {
		return s.orClose(err)
	}
	return s.orClose(s.ep.SetSockOpt(&tcpip.AddMembershipOption{NIC: nic, MulticastAddr: toAddress(group)}))
}

// Write sends a datagram to the group.
func (g *Group) Write(b []byte) (int, error) { return g.WriteTo(b, g.remoteAddr) }
