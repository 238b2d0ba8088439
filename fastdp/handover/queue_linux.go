package handover

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/descriptor"
)

// queueBytes is the size of the send buffer. The kernel charges about 1 KiB for each entry.
const queueBytes = 2048 * maxFiles

// New creates an empty handover. Create it once, in the daemon's network namespace, and pass the same
// file to each run. It also works after a crash. It holds only descriptors, and no keys.
//
// While the file is open in any process, the kept ports and devices stay in use. Close it when the
// daemon stops for good.
func New() (*os.File, error) {
	// The socket is connected to itself, so that one file serves for both sending and receiving, and so
	// that no other socket can send to it.
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("create a handover: %w", err)
	}
	f := os.NewFile(uintptr(fd), "handover")
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, queueBytes) != nil { // in a user namespace
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, queueBytes)
	}
	q, err := connectToItself(f, fd)
	if err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("create a handover: %w", err)
	}
	for _, e := range q.receiveAll() { // another process could send to the socket until it was connected
		descriptor.Close(e.files)
	}
	return f, nil
}

func connectToItself(f *os.File, fd int) (*queue, error) {
	if err := unix.Bind(fd, &unix.SockaddrUnix{}); err != nil { // the kernel chooses an abstract name
		return nil, err
	}
	self, err := unix.Getsockname(fd)
	if err != nil {
		return nil, err
	}
	if err := unix.Connect(fd, self); err != nil {
		return nil, err
	}
	return openQueue(f)
}

// queue is the receive queue of a handover. Its methods never block, whether or not the supervisor
// has put the file into blocking mode.
type queue struct {
	conn syscall.RawConn
	name string // the socket's address
}

func openQueue(f *os.File) (*queue, error) {
	conn, err := f.SyscallConn()
	if err != nil {
		return nil, err
	}
	q := &queue{conn: conn}
	return q, q.control(func(fd int) error {
		kind, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE) // a failure leaves a result that is rejected below
		q.name = unixName(unix.Getsockname(fd))
		if kind != unix.SOCK_DGRAM || q.name == unbound || q.name != unixName(unix.Getpeername(fd)) {
			return errors.New("the file is not a handover")
		}
		return nil
	})
}

// unbound is the name that package unix reports for a socket without an address.
const unbound = "@"

func unixName(sa unix.Sockaddr, _ error) string {
	if sa, ok := sa.(*unix.SockaddrUnix); ok {
		return sa.Name
	}
	return unbound
}

func (q *queue) control(f func(fd int) error) error {
	var err error
	closed := q.conn.Control(func(fd uintptr) { err = f(int(fd)) })
	return cmp.Or(closed, err)
}

// isLocal reports whether the handover was created in the current network namespace. Each namespace has
// its own abstract names, so the handover's name is taken only in that namespace.
func (q *queue) isLocal() bool {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	return unix.Bind(fd, &unix.SockaddrUnix{Name: q.name}) == unix.EADDRINUSE
}

func (q *queue) send(e entry) error {
	defer runtime.KeepAlive(e.files)
	fds := make([]int, len(e.files))
	for i, f := range e.files {
		conn, err := f.SyscallConn() // f.Fd could put the socket into blocking mode for all its users
		if err != nil {
			return err
		}
		if err := conn.Control(func(fd uintptr) { fds[i] = int(fd) }); err != nil {
			return err
		}
	}
	return q.control(func(fd int) error {
		return os.NewSyscallError("sendmsg", unix.Sendmsg(fd, []byte(e.name), unix.UnixRights(fds...), nil, unix.MSG_DONTWAIT))
	})
}

// receive removes the first entry from the queue. An entry that is too large has no files.
func (q *queue) receive() (e entry, err error) {
	name, control := make([]byte, maxName), make([]byte, unix.CmsgSpace(4*maxEntryFiles))
	var n, controlLen, flags int
	err = q.control(func(fd int) (err error) {
		n, controlLen, flags, _, err = unix.Recvmsg(fd, name, control, unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
		return err
	})
	if err != nil {
		return e, err
	}
	e.name = string(name[:n])
	messages, _ := unix.ParseSocketControlMessage(control[:controlLen]) // the kernel has written them
	for _, m := range messages {
		fds, _ := unix.ParseUnixRights(&m)
		for _, fd := range fds {
			e.files = append(e.files, os.NewFile(uintptr(fd), e.name))
		}
	}
	if flags&(unix.MSG_TRUNC|unix.MSG_CTRUNC) != 0 {
		descriptor.Close(e.files)
		e.files = nil
	}
	return e, nil
}

// receiveAll empties the queue. The size of the send buffer bounds the result.
func (q *queue) receiveAll() (entries []entry) {
	for {
		e, err := q.receive()
		if err != nil {
			return entries
		}
		entries = append(entries, e)
	}
}
