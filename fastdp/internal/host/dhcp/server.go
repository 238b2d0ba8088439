package dhcp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// A port's goroutine reads at most burst frames in each window. The kernel drops the rest when the port's
	// own socket is full, so a flood costs little CPU time and does not delay other guests.
	burst  = 32
	window = time.Second
	// maxFrame exceeds the size of any real request. Longer frames are truncated, and then fail to parse.
	maxFrame = 1536
)

// A Source returns the current lease for a port. If ok is false, the request gets no reply. A Source is
// called concurrently, once for each request.
type Source func(port string) (l Lease, ok bool)

// A Server answers the requests on a set of TAP devices. An idle guest costs one socket and one blocked
// goroutine. A Server is safe for concurrent use.
type Server struct {
	source Source
	log    *slog.Logger
	listen func(index int) (io.ReadWriteCloser, error)

	running sync.WaitGroup
	mu      sync.Mutex
	ports   map[string]listener // nil after Close

	transactions Transactions       // guarded by mu
	changed      chan struct{}      // tells keepSaving that transactions has changed
	stopSaving   context.CancelFunc // nil without Resume
}

type listener struct {
	index int // of the device
	stop  context.CancelFunc
}

// NewServer returns a Server without ports.
func NewServer(source Source, log *slog.Logger) *Server {
	return &Server{
		source: source, log: log, listen: listen, ports: map[string]listener{},
		transactions: Transactions{}, changed: make(chan struct{}, 1),
	}
}

// SetSource replaces the Source. Call it before the first call of Serve.
func (s *Server) SetSource(source Source) { s.source = source }

// Serve starts to answer requests on the device with the given name and index, in the network namespace
// of the calling thread. It does nothing if the Server already serves that device.
func (s *Server) Serve(port string, index int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, known := s.ports[port]
	switch {
	case s.ports == nil:
		return net.ErrClosed
	case known && old.index == index:
		return nil
	}
	conn, err := s.listen(index)
	if err != nil {
		return fmt.Errorf("listen for DHCP requests on %s: %w", port, err)
	}
	if known { // the device was recreated
		old.stop()
	}
	ctx, stop := context.WithCancel(context.Background())
	s.ports[port] = listener{index, stop}
	s.running.Go(func() { (&responder{Server: s, port: port}).run(ctx, conn) })
	if t, found := s.transactions[port]; found {
		s.running.Go(func() { s.resume(ctx, port, t, conn) })
	}
	return nil
}

// Stop ends the service on a port, if there is any. It does not wait for the socket to close, which
// takes the kernel several milliseconds.
func (s *Server) Stop(port string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l, known := s.ports[port]; known {
		l.stop()
		delete(s.ports, port)
		delete(s.transactions, port)
		chans.Wake(s.changed)
	}
}

// Close stops all ports, and waits until the Source is no longer in use.
func (s *Server) Close() {
	s.mu.Lock()
	for _, l := range s.ports {
		l.stop()
	}
	s.ports = nil
	if s.stopSaving != nil {
		s.stopSaving()
	}
	s.mu.Unlock()
	s.running.Wait()
}

// A responder serves one port.
type responder struct {
	*Server
	port   string
	warned map[string]bool // by message
}

// run answers frames until ctx is canceled, and closes conn.
func (r *responder) run(ctx context.Context, conn io.ReadWriteCloser) {
	closed := make(chan struct{})
	context.AfterFunc(ctx, func() { _ = conn.Close(); close(closed) })
	defer func() { <-closed }()
	frame := make([]byte, maxFrame)
	for ctx.Err() == nil {
		end := time.Now().Add(window)
		for range burst {
			n, err := conn.Read(frame)
			switch {
			case ctx.Err() != nil:
				return
			case errors.Is(err, syscall.ENETDOWN): // the socket works again when the device is up
			case err != nil:
				r.warn("cannot read DHCP requests", "err", err)
			default:
				if reply := r.answer(frame[:n]); reply != nil {
					_, _ = conn.Write(reply) // the guest may have exited; otherwise it repeats the request
				}
			}
		}
		_ = backoff.Sleep(ctx, time.Until(end)) // the loop notices that ctx is canceled
	}
}

// answer returns the reply to a frame, or nil.
func (r *responder) answer(frame []byte) []byte {
	request, ok := parseRequest(frame)
	if !ok {
		return arpReply(frame)
	}
	lease, ok := r.source(r.port)
	if !ok || !lease.Addr.Addr().Is4() {
		return nil
	}
	// A guest may bridge machines of its own to the port, and they must not get the guest's address.
	if !bytes.Equal(request.mac, lease.MAC) {
		r.warn("DHCP request from an unexpected MAC address ignored", "mac", request.mac.String(), "want", lease.MAC.String())
		return nil
	}
	if request.kind == msgDecline {
		r.warn("guest declined its address because another machine uses it", "addr", lease.Addr.Addr())
	}
	if request.kind == msgRequest && request.replyType(lease.Addr.Addr()) == msgAck {
		r.remember(r.port, request, lease.Addr.Addr())
	}
	reply, complete := request.reply(lease)
	if !complete {
		r.warn("some routes do not fit into the DHCP reply", "routes", len(lease.Routes))
	}
	return reply
}

// warn logs each message only once, so that a guest cannot fill the log.
func (r *responder) warn(message string, args ...any) {
	if r.warned[message] {
		return
	}
	if r.warned == nil {
		r.warned = map[string]bool{}
	}
	r.warned[message] = true
	r.log.Warn(message, append([]any{"port", r.port}, args...)...)
}
