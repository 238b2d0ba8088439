package odp

import (
	"errors"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// maxReceive is the largest number of datagrams received by one system call.
const maxReceive = 64

// mmsghdr is struct mmsghdr of <sys/socket.h>.
type mmsghdr struct {
	hdr unix.Msghdr
	len uint32
}

// socketConn is a *netlink.Conn or a fileConn.
type socketConn interface {
	syscall.Conn
	JoinGroup(group uint32) error
	SetDeadline(time.Time) error
	Close() error
}

// kernelSocket is a netlink socket registered with the runtime's network poller. The callbacks for the poller are allocated once,
// so that Send and Receive do not allocate.
type kernelSocket struct {
	conn socketConn
	raw  syscall.RawConn
	port uint32

	headers [maxReceive]mmsghdr
	iovecs  [maxReceive]unix.Iovec
	want    int
	got     int
	recvErr unix.Errno
	receive func(fd uintptr) bool
	try     func(fd uintptr)

	out     []byte
	sendErr error
	write   func(fd uintptr) bool
}

// DialKernel opens a netlink socket to the kernel. It is the default for [Config.Dial].
func DialKernel(o SocketOptions) (Socket, error) {
	conn, err := dialNetNS(o.Protocol, o.NetNS)
	if err != nil {
		return nil, err
	}
	s, err := newKernelSocket(conn, o)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return s, nil
}

func newKernelSocket(conn *netlink.Conn, o SocketOptions) (*kernelSocket, error) {
	// Errors are ignored: without these options, acknowledgements are longer and have no text.
	for _, opt := range []netlink.ConnOption{netlink.CapAcknowledge, netlink.ExtendedAcknowledge} {
		_ = conn.SetOption(opt, true)
	}
	if o.Silent {
		if err := conn.SetOption(netlink.NoENOBUFS, true); err != nil {
			return nil, err
		}
	}
	if o.ReceiveBuffer > 0 {
		if err := conn.SetReadBuffer(o.ReceiveBuffer); err != nil {
			return nil, err
		}
	}
	return wrapSocket(conn)
}

func wrapSocket(conn socketConn) (*kernelSocket, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	port, err := boundPort(raw)
	if err != nil {
		return nil, err
	}
	s := &kernelSocket{conn: conn, raw: raw, port: port}
	s.receive, s.write = s.receiveFrom, s.writeTo
	s.try = func(fd uintptr) { s.receiveFrom(fd) }
	return s, nil
}

// boundPort returns the port ID of a netlink socket. netlink.Conn.PID would do the same, but it needs
// a version of that module that raises golang.org/x/net and golang.org/x/sys for our importers.
func boundPort(raw syscall.RawConn) (uint32, error) {
	var addr unix.Sockaddr
	var err error
	if closed := raw.Control(func(fd uintptr) { addr, err = unix.Getsockname(int(fd)) }); closed != nil {
		return 0, closed
	}
	if err != nil {
		return 0, os.NewSyscallError("getsockname", err)
	}
	bound, ok := addr.(*unix.SockaddrNetlink)
	if !ok {
		return 0, errors.New("not a netlink socket")
	}
	return bound.Pid, nil
}

func (s *kernelSocket) Port() uint32            { return s.port }
func (s *kernelSocket) Join(group uint32) error { return closedError(s.conn.JoinGroup(group)) }

func (s *kernelSocket) SetDeadline(t time.Time) error {
	if s.conn.SetDeadline(t) != nil {
		return net.ErrClosed // the only possible error
	}
	return nil
}

func (s *kernelSocket) Close() error {
	if err := s.conn.Close(); err != nil && !errors.Is(err, os.ErrClosed) {
		return err
	}
	return nil
}

func (s *kernelSocket) Send(messages []byte) error {
	s.out = messages
	err := s.raw.Write(s.write)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = s.sendLate(err)
	}
	s.out = nil
	if err != nil {
		return closedError(err)
	}
	return s.sendErr
}

// sendLate sends after the deadline, when the poller returns an error without trying the socket.
func (s *kernelSocket) sendLate(late error) error {
	if err := s.raw.Control(func(fd uintptr) { s.writeTo(fd) }); err != nil {
		return err
	}
	if s.sendErr == unix.EAGAIN {
		return late
	}
	return nil
}

func (s *kernelSocket) writeTo(fd uintptr) bool {
	for {
		_, s.sendErr = unix.Write(int(fd), s.out)
		if s.sendErr != unix.EINTR {
			return s.sendErr != unix.EAGAIN
		}
	}
}

func (s *kernelSocket) Receive(bufs [][]byte, lengths []int) (int, error) {
	s.want = min(len(bufs), len(lengths), maxReceive)
	for i, b := range bufs[:s.want] {
		s.iovecs[i].Base = unsafe.SliceData(b)
		s.iovecs[i].SetLen(len(b))
		s.headers[i].hdr = unix.Msghdr{Iov: &s.iovecs[i]}
		s.headers[i].hdr.SetIovlen(1)
	}
	err := s.raw.Read(s.receive)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = s.receiveLate(err)
	}
	runtime.KeepAlive(bufs)
	for i := range s.want {
		s.iovecs[i].Base = nil
	}
	if err != nil {
		return 0, closedError(err)
	}
	if s.recvErr != 0 {
		return 0, s.recvErr
	}
	for i := range s.got {
		lengths[i] = int(s.headers[i].len)
	}
	return s.got, nil
}

// receiveLate receives queued datagrams after the deadline, when the poller returns an error without trying the socket.
func (s *kernelSocket) receiveLate(late error) error {
	if err := s.raw.Control(s.try); err != nil {
		return err
	}
	if s.recvErr == unix.EAGAIN {
		return late
	}
	return nil
}

func (s *kernelSocket) receiveFrom(fd uintptr) bool {
	for {
		n, _, errno := unix.Syscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&s.headers)), uintptr(s.want),
			unix.MSG_DONTWAIT|unix.MSG_TRUNC, 0, 0)
		s.got, s.recvErr = int(n), errno
		if errno != 0 {
			s.got = 0
		}
		if errno != unix.EINTR {
			return errno != unix.EAGAIN
		}
	}
}

// closedError replaces the errors for a closed file descriptor by net.ErrClosed.
func closedError(err error) error {
	if errors.Is(err, os.ErrClosed) || errors.Is(err, unix.EBADF) {
		return net.ErrClosed
	}
	return err
}

// kernelRelease returns the release of the kernel behind a socket, or "" if unknown. A socket from
// another dialer may lead to a fake, which has nothing to do with the running kernel.
func kernelRelease(s Socket) string {
	if _, ok := s.(*kernelSocket); !ok {
		return ""
	}
	var u unix.Utsname
	if unix.Uname(&u) != nil {
		return ""
	}
	return unix.ByteSliceToString(u.Release[:])
}
