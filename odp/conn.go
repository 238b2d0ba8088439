package odp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overweave/overweave/odp/internal/nla"
)

// Config configures [Open]. Its zero value is ready to use.
type Config struct {
	// Dial opens the sockets; nil means [DialKernel].
	Dial func(SocketOptions) (Socket, error)

	// NetNS is a file descriptor for the network namespace that contains the datapaths. It must
	// stay open as long as the Conn. Zero means the namespace of the thread that calls Open, which
	// the Conn keeps alive until Close.
	//
	// All methods operate in this namespace, whichever thread calls them. Opening a reader or
	// creating a device from a thread in another namespace requires CAP_SYS_ADMIN.
	NetNS int

	// Timeout limits each request, including the time it spends waiting for other requests, unless
	// its context has an earlier deadline. Zero means 5 seconds. A dump counts as one request, and
	// a batch gets one Timeout per 1024 requests.
	//
	// A request times out only while it has to wait. If the time passes because this process gets
	// no CPU, the request is still sent, and the responses that the kernel has ready are still read.
	Timeout time.Duration

	// ReceiveBuffer is the size in bytes of each socket's receive queue. Zero means 4 MiB. Without
	// CAP_NET_ADMIN, the kernel caps the size at net.core.rmem_max.
	ReceiveBuffer int

	// MaxDump limits the size in bytes of a dump of flows, vports or datapaths. Zero means 1 GiB.
	MaxDump int
}

func (c Config) withDefaults() Config {
	if c.Dial == nil {
		c.Dial = DialKernel
	}
	if c.Timeout <= 0 {
		c.Timeout = 5 * time.Second
	}
	if c.ReceiveBuffer <= 0 {
		c.ReceiveBuffer = 4 << 20
	}
	if c.MaxDump <= 0 {
		c.MaxDump = 1 << 30
	}
	return c
}

const (
	receiveSize  = 68 << 10 // the largest message of the datapath, and the headers
	receiveCount = 8
)

// Conn sends requests to the kernel, one at a time, each with a deadline. Its methods are safe for concurrent use. A Conn is
// still usable after an error.
type Conn struct {
	cfg      Config // constant
	families families
	closed   atomic.Bool

	dialing sync.RWMutex // held for reading while sockets are opened in netns, for writing while that is closed
	netns   *os.File     // the file behind cfg.NetNS if Open has opened it, else nil

	life context.Context // ends with the Conn
	end  context.CancelFunc

	turn     chan struct{} // holds a token while no request is in progress; guards the fields below
	sock     Socket
	deadline time.Time
	seq      uint32
	enc      nla.Encoder
	bufs     [][]byte
	lens     []int

	probedMu sync.Mutex
	probed   map[Feature]bool // whether the kernel supports a Feature, for conclusive probes
}

// Open opens a Conn. The kernel loads its openvswitch module if necessary and possible. The error is an [UnsupportedError] if the
// kernel has no Open vSwitch datapath.
func Open(ctx context.Context, cfg Config) (*Conn, error) {
	cfg = cfg.withDefaults()
	var netns *os.File
	if cfg.NetNS == 0 {
		netns = openNetNS()
		if netns != nil {
			cfg.NetNS = int(netns.Fd())
		}
	}
	sock, err := cfg.Dial(SocketOptions{Protocol: ProtocolGeneric, ReceiveBuffer: cfg.ReceiveBuffer, NetNS: cfg.NetNS})
	if err != nil {
		_ = netns.Close()
		return nil, opError("open a netlink socket", err)
	}
	c := newConn(cfg, sock, receiveCount)
	c.netns = netns
	if err := c.findFamilies(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// newConn returns a Conn that receives up to this many datagrams per system call.
func newConn(cfg Config, sock Socket, receive int) *Conn {
	c := &Conn{cfg: cfg, sock: sock, turn: make(chan struct{}, 1), lens: make([]int, receive)}
	c.life, c.end = context.WithCancel(context.Background())
	for range receive {
		c.bufs = append(c.bufs, make([]byte, receiveSize))
	}
	c.turn <- struct{}{}
	return c
}

// Close closes the Conn. Requests in progress return net.ErrClosed. Datapaths, vports and flows stay in the kernel. Close is
// idempotent.
func (c *Conn) Close() error {
	if c.closed.Swap(true) {
		return nil
	}
	c.end()
	err := c.sock.Close()
	c.dialing.Lock()
	defer c.dialing.Unlock()
	if c.netns != nil {
		err = errors.Join(err, c.netns.Close())
	}
	return err
}

// dial opens a further socket in the Conn's namespace.
func (c *Conn) dial(o SocketOptions) (Socket, error) {
	c.dialing.RLock()
	defer c.dialing.RUnlock()
	if c.closed.Load() {
		return nil, net.ErrClosed
	}
	o.NetNS = c.cfg.NetNS
	return c.cfg.Dial(o)
}

// begin waits until no other request is in progress, and sets the deadline. The caller must call end after its request.
func (c *Conn) begin(ctx context.Context) (end func(), err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	deadline := c.deadlineFor(ctx)
	if err := c.waitTurn(ctx, deadline); err != nil {
		return nil, err
	}
	c.deadline = deadline
	disarm := interruptOn(ctx, c.sock)
	end = func() { disarm(); c.turn <- struct{}{} }
	if err := c.arm(ctx); err != nil {
		end()
		return nil, err
	}
	return end, nil
}

// deadlineFor returns the deadline of a request that begins now.
func (c *Conn) deadlineFor(ctx context.Context) time.Time {
	deadline := time.Now().Add(c.cfg.Timeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		return d
	}
	return deadline
}

// waitTurn waits until no other request is in progress.
func (c *Conn) waitTurn(ctx context.Context, deadline time.Time) error {
	select {
	case <-c.turn:
		return nil
	default:
	}
	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	select {
	case <-c.turn:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-timeout.C:
		if err := contextError(ctx); err != nil {
			return err
		}
		return fmt.Errorf("timed out waiting for other requests: %w", os.ErrDeadlineExceeded)
	}
}

// arm sets the socket's deadline.
func (c *Conn) arm(ctx context.Context) error {
	if c.closed.Load() {
		return net.ErrClosed
	}
	if err := c.sock.SetDeadline(c.deadline); err != nil {
		return err
	}
	return ctx.Err() // if ctx ended just now, this call may have overwritten the interrupting deadline
}

// contextError returns ctx.Err(), or context.DeadlineExceeded if the deadline has passed but the
// context's timer has not fired yet.
func contextError(ctx context.Context) error {
	if d, ok := ctx.Deadline(); ok && ctx.Err() == nil && !time.Now().Before(d) {
		return context.DeadlineExceeded
	}
	return ctx.Err()
}

// interruptOn makes the calls of a socket return when ctx ends. After disarm has returned, the socket's deadline is no longer
// changed.
func interruptOn(ctx context.Context, s Socket) (disarm func()) {
	if ctx.Done() == nil {
		return func() {}
	}
	fired := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(fired)
		_ = s.SetDeadline(time.Unix(1, 0))
	})
	return func() {
		if !stop() {
			<-fired
		}
	}
}

// do sends a request and calls visit for each message of the answer, until the kernel acknowledges or refuses the request. A
// message is valid only during the call of visit.
func (c *Conn) do(ctx context.Context, op string, r request, visit func(m message) error) error {
	end, err := c.begin(ctx)
	if err != nil {
		return opError(op, err)
	}
	defer end()
	r.flags |= flagAck
	if err := c.send(ctx, r); err != nil {
		return opError(op, err)
	}
	var visitErr error
	err = c.receive(ctx, func(m message) (bool, error) {
		if m.seq != c.seq {
			return false, nil // a late answer to an earlier request
		}
		if m.typ == msgError || m.typ == msgDone {
			return true, refusal(op, m)
		}
		if visit != nil && visitErr == nil {
			visitErr = visit(m)
		}
		return false, nil
	})
	if err == nil {
		err = visitErr
	}
	return opError(op, err)
}

// send sends a request with a new sequence number.
func (c *Conn) send(ctx context.Context, r request) error {
	c.seq++
	c.enc = nla.Encoder{B: c.enc.B[:0]}
	mark := appendRequest(&c.enc, r, c.seq)
	if r.body != nil {
		r.body(&c.enc)
	}
	if c.enc.Err != nil {
		return c.enc.Err
	}
	endRequest(&c.enc, mark)
	if err := c.sock.Send(c.enc.B); err != nil {
		return c.cause(ctx, err)
	}
	return nil
}

// refusal returns the error in an ERROR or DONE message, nil if it is an acknowledgement.
func refusal(op string, m message) error {
	text, offset, err := m.status()
	if err == nil {
		return nil
	}
	return &OpError{Op: op, Err: err, Message: text, Offset: offset}
}

// receive calls f for each message until f returns last or an error.
//
// It continues after the deadline for as long as datagrams are queued. The kernel responds within
// the system call that sends a request, and queues the next part of a listing within the call that
// reads a part. A late response therefore means that this process has stalled, and nothing is lost.
func (c *Conn) receive(ctx context.Context, f func(m message) (last bool, err error)) error {
	for late := 0; ; {
		n, err := c.sock.Receive(c.bufs, c.lens)
		if err != nil {
			return c.cause(ctx, err)
		}
		for i := range n {
			last, err := eachMessage(c.bufs[i], c.lens[i], f)
			if last || err != nil {
				return err
			}
		}

		if !time.Now().Before(c.deadline) {
			late++
		}
		if contextError(ctx) != nil || late > drainReceives {
			return c.cause(ctx, os.ErrDeadlineExceeded)
		}
	}
}

// eachMessage calls f for each message of a datagram. A truncated datagram is an error.
func eachMessage(buf []byte, n int, f func(m message) (last bool, err error)) (bool, error) {
	if n > len(buf) {
		return false, fmt.Errorf("%w: an answer of %d bytes", ErrUnknownOutcome, n)
	}
	for rest := buf[:n]; len(rest) > 0; {
		m, more, err := nextMessage(rest)
		if err != nil {
			return false, err
		}
		rest = more
		if last, err := f(m); last || err != nil {
			return last, err
		}
	}
	return false, nil
}

// cause converts a socket error to the error that the request returns.
func (c *Conn) cause(ctx context.Context, err error) error {
	switch {
	case c.closed.Load():
		return net.ErrClosed
	case errors.Is(err, syscall.ENOBUFS):
		drain(c.sock, c.bufs, c.lens) // so that the next request can be answered
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, cmp.Or(contextError(ctx), err))
	}
	return err
}
