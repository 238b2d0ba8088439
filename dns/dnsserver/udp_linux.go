package dnsserver

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/mmsg"
)

// maxBatch is the most datagrams that one system call reads. A socket starts with one buffer and gets
// more when queries queue up, because a host may run a mostly idle server for each of its containers.
const maxBatch = 32

// busyStreak is the number of reads without a pause after which the reader makes an ordinary system call,
// so that the runtime can preempt it. See [mmsg.ReceiveRaw].
const busyStreak = 8

// udpSocket reads and writes datagrams in batches.
type udpSocket struct {
	conn syscall.RawConn

	in      batch
	queries []datagram
	receive func(fd uintptr) bool // stored, like send, to avoid allocating a closure per call
	count   int                   // the results of receive
	errno   syscall.Errno
	streak  uint // reads since the socket was last empty

	mu     sync.Mutex // guards the fields below
	out    batch
	unsent []mmsg.Header
	send   func(fd uintptr)
}

// udpPath holds the addresses of a query, which its response must use too.
type udpPath struct {
	remote unix.RawSockaddrInet6 // or a RawSockaddrInet4
	local  localAddr             // zero unless the socket is bound to all addresses
}

// A localAddr is the address to which a query was sent.
type localAddr struct {
	addr    netip.Addr
	ifindex uint32 // zero unless addr is an IPv6 link-local address, which is ambiguous without its interface
}

func (p *udpPath) client() netip.Addr {
	if p.remote.Family == unix.AF_INET {
		return netip.AddrFrom4((*unix.RawSockaddrInet4)(unsafe.Pointer(&p.remote)).Addr)
	}
	return netip.AddrFrom16(p.remote.Addr).Unmap()
}

// A batch holds the arguments of recvmmsg or sendmmsg.
type batch struct {
	headers []mmsg.Header
	slots   []slot
}

type slot struct {
	iov     unix.Iovec
	control [80]byte // IP_PKTINFO and IPV6_PKTINFO; it follows iov to be aligned
	remote  unix.RawSockaddrInet6
	data    []byte
}

func newBatch(size int) batch { return batch{make([]mmsg.Header, size), make([]slot, size)} }

// prepare points a header to its slot.
func (b batch) prepare(i, controlSize int) {
	s, h := &b.slots[i], &b.headers[i].Msg
	s.iov.Base = unsafe.SliceData(s.data)
	s.iov.SetLen(len(s.data))
	*h = unix.Msghdr{
		Name: (*byte)(unsafe.Pointer(&s.remote)), Namelen: unix.SizeofSockaddrInet6, Iov: &s.iov, Iovlen: 1, Control: &s.control[0],
	}
	h.SetControllen(controlSize)
}

func newUDPSocket(conn *net.UDPConn) (*udpSocket, error) {
	raw, err := conn.SyscallConn()
	s := &udpSocket{conn: raw}
	s.receive = func(fd uintptr) bool {
		receive := mmsg.ReceiveRaw
		if s.streak++; s.streak%busyStreak == 0 {
			receive = mmsg.Receive
		}
		if s.count, s.errno = receive(fd, s.in.headers); s.errno == unix.EAGAIN {
			s.streak = 0
		}
		return s.errno != unix.EAGAIN
	}
	s.send = func(fd uintptr) {
		for len(s.unsent) > 0 {
			n, _ := mmsg.SendRaw(fd, s.unsent)
			s.unsent = s.unsent[max(n, 1):] // an error applies only to the first datagram, so skip it
		}
	}
	return s, err
}

// read waits for queries. They are valid until the next call. Only one goroutine may call read.
func (s *udpSocket) read() ([]datagram, error) {
	if size := len(s.in.slots); s.count == size && size < maxBatch && s.errno == 0 {
		s.in = newBatch(max(1, 2*size))
		s.count = len(s.in.slots)
		for i := range s.in.slots {
			s.in.slots[i].data = make([]byte, maxDatagram)
		}
	}
	for i := range s.count { // the kernel has overwritten the lengths in these headers
		s.in.prepare(i, len(slot{}.control))
	}
	if err := s.conn.Read(s.receive); err != nil {
		return nil, err
	}
	if s.errno != 0 {
		return nil, os.NewSyscallError("recvmmsg", s.errno)
	}
	s.queries = s.queries[:0]
	for i := range s.count {
		slot, h := &s.in.slots[i], &s.in.headers[i]
		path := udpPath{remote: slot.remote, local: destination(slot.control[:h.Msg.Controllen])}
		s.queries = append(s.queries, datagram{slot.data[:h.Len], path})
	}
	return s.queries, nil
}

// write sends responses. It is safe for concurrent use. It drops a response that cannot be sent at once,
// because the client repeats its query, and waiting would delay all other clients.
func (s *udpSocket) write(responses ...datagram) {
	if len(responses) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.out.slots) < len(responses) {
		s.out = newBatch(len(responses))
	}
	for i, d := range responses {
		slot := &s.out.slots[i]
		slot.data, slot.remote = d.data, d.path.remote
		s.out.prepare(i, slot.setSource(d.path.local))
	}
	s.unsent = s.out.headers[:len(responses)]
	_ = s.conn.Control(s.send) // fails only if the socket is closed
}

// destination returns the destination address in the control messages of a datagram, or zero.
func destination(control []byte) localAddr {
	for len(control) >= unix.CmsgLen(0) {
		h, data, rest, err := unix.ParseOneSocketControlMessage(control)
		switch {
		case err != nil:
			return localAddr{}
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			return localAddr{addr: netip.AddrFrom4((*unix.Inet4Pktinfo)(unsafe.Pointer(&data[0])).Addr)}
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			info := (*unix.Inet6Pktinfo)(unsafe.Pointer(&data[0]))
			local := localAddr{addr: netip.AddrFrom16(info.Addr).Unmap()}
			if local.addr.Is6() && local.addr.IsLinkLocalUnicast() {
				local.ifindex = info.Ifindex
			}
			return local
		}
		control = rest
	}
	return localAddr{}
}

// setSource writes the control message that selects the source address, and returns its size. The
// routing table still selects the interface, unless the address is link-local.
func (s *slot) setSource(local localAddr) int {
	addr := local.addr
	h, data := (*unix.Cmsghdr)(unsafe.Pointer(&s.control)), unsafe.Pointer(&s.control[unix.CmsgLen(0)])
	size := unix.SizeofInet4Pktinfo
	switch {
	case addr.Is4():
		h.Level, h.Type = unix.IPPROTO_IP, unix.IP_PKTINFO
		*(*unix.Inet4Pktinfo)(data) = unix.Inet4Pktinfo{Spec_dst: addr.As4()}
	case addr.Is6():
		h.Level, h.Type, size = unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo
		*(*unix.Inet6Pktinfo)(data) = unix.Inet6Pktinfo{Addr: addr.As16(), Ifindex: local.ifindex}
	default:
		return 0
	}
	h.SetLen(unix.CmsgLen(size))
	return unix.CmsgSpace(size)
}
