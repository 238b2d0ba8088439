package odp

import (
	"errors"
	"syscall"
	"time"
)

// Netlink protocols, for [SocketOptions].
const (
	ProtocolRoute   = 0  // devices, for tunnels
	ProtocolGeneric = 16 // all other requests
)

// Socket is a netlink socket. [DialKernel] opens a real socket, and package odptest provides a
// fake. One Send and one Receive may run concurrently with each other and with SetDeadline and
// Close.
type Socket interface {
	// Send sends one or more complete messages, each aligned to 4 bytes. It does not retain messages.
	// It returns os.ErrDeadlineExceeded only if the deadline has passed and it would have to wait.
	Send(messages []byte) error

	// Receive waits for a datagram and then reads as many as are queued, one per buffer. It stores
	// their lengths and returns their count. A length greater than the buffer's means that the
	// datagram was truncated.
	//
	// Receive returns syscall.ENOBUFS once after datagrams have been lost, os.ErrDeadlineExceeded
	// if the deadline has passed and the queue is empty, and net.ErrClosed after Close.
	Receive(bufs [][]byte, lengths []int) (n int, err error)

	// SetDeadline sets the deadline for pending and future calls. The zero time means no deadline.
	SetDeadline(t time.Time) error

	// Join subscribes to a multicast group.
	Join(group uint32) error

	// Port returns the port ID of the socket, which the kernel calls PID.
	Port() uint32

	// Close closes the socket. Calls in progress return net.ErrClosed. Close is idempotent.
	Close() error
}

// SocketOptions are the options for opening a [Socket].
type SocketOptions struct {
	Protocol      int
	ReceiveBuffer int  // bytes that the kernel may queue
	NetNS         int  // network namespace descriptor; 0 means the calling thread's namespace
	Silent        bool // do not report losses as ENOBUFS, and keep queueing after a loss (NETLINK_NO_ENOBUFS)
}

// drainReceives limits the attempts to empty a queue that is being filled at the same time. A time limit could expire before a busy
// machine has emptied it.
const drainReceives = 1 << 13

// drain empties the queue of a socket. It returns false if it gave up. After a loss, the kernel queues nothing until the queue
// is empty, and does not report further losses. drain changes the socket's deadline.
func drain(s Socket, bufs [][]byte, lengths []int) (done bool) {
	if s.SetDeadline(time.Unix(1, 0)) != nil {
		return true // it is closed
	}
	for range drainReceives {
		if _, err := s.Receive(bufs, lengths); err != nil && !errors.Is(err, syscall.ENOBUFS) {
			return true // the queue is empty, or the socket is broken
		}
	}
	return false
}
