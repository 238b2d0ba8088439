package dnsserver

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	maxIdleSockets = 64 // of each address family
	maxEvents      = 64 // for one call of epoll_wait
)

// A socketPool provides the UDP sockets for queries to upstreams. The zero value is ready for use. It is
// safe for concurrent use.
//
// Opening and closing a socket for each query would be most of the cost of forwarding, so the pool reuses
// sockets. It does not reuse their ports: disconnecting a socket that was never bound explicitly releases
// its port, and the kernel picks a new random port when the socket connects again.
//
// One goroutine reads all sockets through an epoll instance. No system call blocks, so all of them bypass
// Go's scheduler, for the reason given at mmsg.ReceiveRaw.
type socketPool struct {
	reader sync.WaitGroup

	mu      sync.Mutex
	epoll   *os.File // nil until the first socket is needed
	epollFD int
	active  map[int32]*pooledSocket // by descriptor
	idle    map[int][]int           // descriptors by address family
}

// A pooledSocket is connected to one upstream for one query. Its methods must not be called after release.
type pooledSocket struct {
	fd, family int
	receive    func(datagram []byte, err error)
}

// canPool reports whether the pool can reach a server. It leaves IPv6 zones to package net.
func canPool(server netip.AddrPort) bool { return server.Addr().Zone() == "" }

// connect returns a socket with a new source port. The pool's goroutine calls receive for each datagram and
// each ICMP error, possibly once more after release. receive must not block or retain the datagram.
func (p *socketPool) connect(server netip.AddrPort, receive func([]byte, error)) (*pooledSocket, error) {
	var addr unix.RawSockaddrInet6
	if server.Addr().Is4() {
		*as4(&addr) = unix.RawSockaddrInet4{Family: unix.AF_INET, Addr: server.Addr().As4()}
	} else {
		addr = unix.RawSockaddrInet6{Family: unix.AF_INET6, Addr: server.Addr().As16()}
	}
	binary.BigEndian.PutUint16((*[2]byte)(unsafe.Pointer(&addr.Port))[:], server.Port())
	s := &pooledSocket{family: int(addr.Family), receive: receive}
	if err := p.activate(s); err != nil {
		return nil, err
	}
	if errno := s.connect(&addr); errno != 0 {
		p.release(s)
		return nil, os.NewSyscallError("connect", errno)
	}
	return s, nil
}

// activate gives s an idle or a new descriptor.
func (p *socketPool) activate(s *pooledSocket) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.epoll == nil {
		if err := p.open(); err != nil {
			return err
		}
	}
	if idle := p.idle[s.family]; len(idle) > 0 {
		s.fd = idle[len(idle)-1]
		p.idle[s.family] = idle[:len(idle)-1]
	} else {
		s.fd, err = p.newSocket(s.family)
		if err != nil {
			return err
		}
	}
	p.active[int32(s.fd)] = s
	return nil
}

// open creates the epoll instance and starts the goroutine that reads it. The caller must hold p.mu.
func (p *socketPool) open() error {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	err = unix.SetNonblock(fd, true) // the runtime polls only non-blocking files
	file := os.NewFile(uintptr(fd), "epoll")
	conn, connErr := file.SyscallConn()
	if err := cmp.Or(err, connErr); err != nil {
		_ = file.Close()
		return err
	}
	p.epoll, p.epollFD = file, fd
	p.active, p.idle = map[int32]*pooledSocket{}, map[int][]int{}
	p.reader.Go(func() { p.read(conn) })
	return nil
}

func (p *socketPool) newSocket(family int) (int, error) {
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, os.NewSyscallError("socket", err)
	}
	event := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET, Fd: int32(fd)}
	if err := unix.EpollCtl(p.epollFD, unix.EPOLL_CTL_ADD, fd, &event); err != nil {
		_ = unix.Close(fd)
		return 0, os.NewSyscallError("epoll_ctl", err)
	}
	return fd, nil
}

// release closes the port of a socket.
func (p *socketPool) release(s *pooledSocket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.active, int32(s.fd))
	disconnected := s.connect(&unix.RawSockaddrInet6{Family: unix.AF_UNSPEC}) == 0
	// A datagram or an error that is still queued must not reach the next query.
	_, errno := s.read(make([]byte, 1))
	if disconnected && errno == unix.EAGAIN && len(p.idle[s.family]) < maxIdleSockets {
		p.idle[s.family] = append(p.idle[s.family], s.fd)
	} else {
		_ = unix.Close(s.fd)
	}
}

// close closes the idle sockets and stops the goroutine. All sockets must have been released, and the
// pool must not be used afterwards.
func (p *socketPool) close() {
	p.mu.Lock()
	epoll, idle := p.epoll, p.idle
	p.mu.Unlock()
	if epoll == nil {
		return
	}
	_ = epoll.Close()
	p.reader.Wait()
	for _, fds := range idle {
		for _, fd := range fds {
			_ = unix.Close(fd)
		}
	}
}

// read delivers datagrams until the epoll instance is closed.
func (p *socketPool) read(epoll syscall.RawConn) {
	events, buf := make([]unix.EpollEvent, maxEvents), make([]byte, responseBuffer)
	_ = epoll.Read(func(fd uintptr) (done bool) {
		for {
			n, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, fd, uintptr(unsafe.Pointer(&events[0])), maxEvents, 0, 0, 0)
			if errno != 0 { // without a timeout, the call is never interrupted
				return false
			}
			for _, event := range events[:n] {
				p.drain(event.Fd, buf)
			}
			if n < maxEvents {
				return false
			}
		}
	})
}

// drain reads a descriptor until it has no more datagrams, or has been released.
func (p *socketPool) drain(fd int32, buf []byte) {
	for {
		p.mu.Lock() // keeps release from closing the descriptor during the read
		s := p.active[fd]
		n, errno := 0, unix.EAGAIN
		if s != nil {
			n, errno = s.read(buf)
		}
		p.mu.Unlock()
		switch errno {
		case unix.EAGAIN:
			return
		case 0:
			s.receive(buf[:n], nil)
		default:
			s.receive(nil, os.NewSyscallError("recvfrom", errno))
		}
	}
}

func as4(addr *unix.RawSockaddrInet6) *unix.RawSockaddrInet4 {
	return (*unix.RawSockaddrInet4)(unsafe.Pointer(addr))
}

func (s *pooledSocket) connect(addr *unix.RawSockaddrInet6) syscall.Errno {
	_, _, errno := unix.RawSyscall(unix.SYS_CONNECT, uintptr(s.fd), uintptr(unsafe.Pointer(addr)), unix.SizeofSockaddrInet6)
	return errno
}

func (s *pooledSocket) read(buf []byte) (int, syscall.Errno) {
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(s.fd), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)), 0, 0, 0)
	return int(n), errno
}

// send sends a datagram. A datagram that does not fit into a queue counts as sent and lost.
func (s *pooledSocket) send(b []byte) error {
	_, _, errno := unix.RawSyscall6(unix.SYS_SENDTO, uintptr(s.fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), 0, 0, 0)
	if errno == 0 || errno == unix.EAGAIN || errno == unix.ENOBUFS {
		return nil
	}
	return os.NewSyscallError("sendto", errno)
}

// localAddr returns the source address that the kernel has selected.
func (s *pooledSocket) localAddr() netip.Addr {
	var addr unix.RawSockaddrInet6
	size := uint32(unix.SizeofSockaddrInet6)
	_, _, _ = unix.RawSyscall(unix.SYS_GETSOCKNAME, uintptr(s.fd), uintptr(unsafe.Pointer(&addr)), uintptr(unsafe.Pointer(&size)))
	if addr.Family == unix.AF_INET {
		return netip.AddrFrom4(as4(&addr).Addr)
	}
	return netip.AddrFrom16(addr.Addr)
}
