package netstack

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/overweave/overweave/internal/base/chans"
)

// socket is the common part of TCP and UDP sockets. It makes gVisor's non-blocking calls block
// until they complete, a deadline passes, or the socket is closed.
type socket struct {
	network string // the network that the socket was opened with, such as "tcp4"
	ep      tcpip.Endpoint
	queue   *waiter.Queue
	read    deadline
	write   deadline

	// The addresses are cached, because the endpoint forgets them when the connection ends. remoteAddr
	// is nil unless the socket has a fixed destination.
	localAddr, remoteAddr net.Addr

	closed     chan struct{}
	closing    sync.Once
	portClosed <-chan struct{}
}

func newSocket(network string, ep tcpip.Endpoint, queue *waiter.Queue, portClosed <-chan struct{}) *socket {
	return &socket{network: network, ep: ep, queue: queue, closed: make(chan struct{}), portClosed: portClosed}
}

// wait calls try, and retries after each of the given events until try no longer returns
// ErrWouldBlock.
func (s *socket) wait(events waiter.EventMask, d *deadline, try func() tcpip.Error) error {
	if s.isClosed() {
		return net.ErrClosed
	}
	expired := d.expired()
	if chans.IsClosed(expired) {
		return os.ErrDeadlineExceeded
	}
	err := try()
	if !wouldBlock(err) {
		return s.failure(err)
	}
	entry, ready := waiter.NewChannelEntry(events | waiter.EventErr) // as with poll(2), an error ends every wait
	s.queue.EventRegister(&entry)
	defer s.queue.EventUnregister(&entry)
	for {
		if err := try(); !wouldBlock(err) {
			return s.failure(err)
		}
		select {
		case <-ready:
		case <-expired:
			return os.ErrDeadlineExceeded
		case <-s.closed:
			return net.ErrClosed
		case <-s.portClosed:
			return net.ErrClosed
		}
	}
}

// failure converts the error of a call. A call that Close has interrupted fails with net.ErrClosed.
func (s *socket) failure(err tcpip.Error) error {
	if err != nil && s.isClosed() {
		return net.ErrClosed
	}
	return toError(err)
}

// isClosed reports whether the socket or its Port has been closed.
func (s *socket) isClosed() bool { return chans.IsClosed(s.portClosed) || chans.IsClosed(s.closed) }

func wouldBlock(err tcpip.Error) bool {
	_, is := err.(*tcpip.ErrWouldBlock)
	return is
}

// Close closes the socket. Blocked calls, and any further call of Close, return an error that wraps
// [net.ErrClosed].
func (s *socket) Close() error {
	err := net.ErrClosed
	s.closing.Do(func() {
		err = nil
		close(s.closed)
		s.ep.Close()
	})
	return s.fail("close", "close", err)
}

// fail describes the error of an operation, such as "read", and of the system call that package net
// would use for it. It returns nil if err is nil.
func (s *socket) fail(op, call string, err error) error {
	if err == nil {
		return nil
	}
	return opError(op, s.network, s.localAddr, s.remoteAddr, callError(call, err))
}

// SetDeadline implements [net.Conn].
func (s *socket) SetDeadline(t time.Time) error {
	s.read.set(t)
	s.write.set(t)
	return s.checkOpen()
}

// SetReadDeadline implements [net.Conn].
func (s *socket) SetReadDeadline(t time.Time) error {
	s.read.set(t)
	return s.checkOpen()
}

// SetWriteDeadline implements [net.Conn].
func (s *socket) SetWriteDeadline(t time.Time) error {
	s.write.set(t)
	return s.checkOpen()
}

func (s *socket) checkOpen() error {
	if s.isClosed() {
		return opError("set", s.network, nil, s.localAddr, net.ErrClosed)
	}
	return nil
}

// local and remote return the addresses of the socket's two ends, or zero if an end has no address.
func (s *socket) local() netip.AddrPort  { return s.toAddrPort(s.ep.GetLocalAddress()) }
func (s *socket) remote() netip.AddrPort { return s.toAddrPort(s.ep.GetRemoteAddress()) }

func (s *socket) toAddrPort(a tcpip.FullAddress, err tcpip.Error) netip.AddrPort {
	if err != nil {
		return netip.AddrPort{}
	}

	ip := fromAddress(a.Addr)
	if !ip.IsValid() {
		ip = unspecified(s.network)
	}
	return netip.AddrPortFrom(ip, a.Port)
}

// A deadline interrupts blocked calls at a given time. The zero value never expires.
type deadline struct {
	mu    sync.Mutex
	timer *time.Timer
	done  chan struct{} // closed when the deadline expires; created on first use
}

// expired returns a channel that is closed at the deadline.
func (d *deadline) expired() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.done == nil {
		d.done = make(chan struct{})
	}
	return d.done
}

// set changes the deadline, including for calls that are already blocked. The zero time removes the
// deadline.
func (d *deadline) set(t time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil && !d.timer.Stop() {
		<-d.done // the timer has fired; wait until it has closed the channel
	}
	d.timer = nil
	if d.done == nil || chans.IsClosed(d.done) {
		d.done = make(chan struct{})
	}
	if t.IsZero() {
		return
	}
	done := d.done
	if left := time.Until(t); left > 0 {
		d.timer = time.AfterFunc(left, func() { close(done) })
		return
	}
	close(done)
}
