// Package rpc makes request/response calls between the peers of a mesh.
//
// Each peer runs a [Service], which dispatches requests by method name. Requests and responses are
// encoded as JSON:
//
//	s, err := rpc.New(rpc.Config{Bus: router})
//	...
//	rpc.Handle(s, "upper", func(ctx context.Context, from peer.Name, in string) (string, error) {
//		return strings.ToUpper(in), nil
//	})
//	go s.Run(ctx)
//
//	var out string
//	err = s.Call(ctx, other, "upper", "hello", &out)
//
// A call takes one round trip and needs no setup. It is never retried, so a call that fails
// with [ErrNoAnswer] may or may not have been handled. For large or long-running exchanges, use the
// streams of package mesh instead. In tests, a bus from package gossiptest can replace the router.
package rpc

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	maxRequest  = 64 << 10
	maxResponse = gossip.MaxMessage / 2
	// cancelTimeout limits how long a cancelled call waits to tell a congested peer.
	cancelTimeout = 10 * time.Millisecond
)

var (
	// ErrNoAnswer means that a peer did not respond in time; see Config.Timeout. The peer may be slow or
	// cut off, or it may not run a Service on the same channel.
	ErrNoAnswer = errors.New("no answer")
	// ErrUnknownMethod means that the peer has no handler for the method.
	ErrUnknownMethod = errors.New("unknown method")
)

// Config configures a [Service]. Only Bus is required.
type Config struct {
	// Bus carries the calls. A mesh.Router may be running already.
	Bus gossip.Bus
	// Channel is the gossip channel, which must be the same on all peers. Empty means "overweave-rpc".
	Channel string
	// Timeout limits how long a call waits for another peer, even if its context has a later deadline.
	// If it is zero, a call waits until the deadline of its context, or for 5 seconds if there is no deadline.
	Timeout time.Duration
	// MaxHandlers limits how many requests from other peers are handled at a time. Zero means 16. Up to
	// 10,000 further requests, or 32 MiB, wait for a handler; see [Service.Call].
	MaxHandlers int
}

// A Service calls other peers and handles their calls. It is safe for concurrent use.
type Service struct {
	cfg      Config
	sender   gossip.Sender
	slots    chan struct{} // holds one element for each request that is being handled
	incoming *incomingSet
	asking   singleflight.Group // see mayHaveService
	started  atomic.Bool
	open     context.Context // cancelled by Close
	close    context.CancelFunc

	mu       sync.Mutex
	handlers map[string]handler
	lastID   uint64
	waiting  map[uint64]call
}

// A call is a request that waits for its response.
type call struct {
	to       peer.Name
	response chan message
}

// New joins the gossip channel and returns a Service without handlers.
func New(c Config) (*Service, error) {
	if c.Bus == nil {
		return nil, errors.New("rpc: Config.Bus is required")
	}
	if c.Timeout < 0 || c.MaxHandlers < 0 {
		return nil, errors.New("rpc: Config.Timeout and Config.MaxHandlers must not be negative")
	}
	c.Channel = cmp.Or(c.Channel, "overweave-rpc")
	c.MaxHandlers = cmp.Or(c.MaxHandlers, 16)

	s := &Service{
		cfg:      c,
		slots:    make(chan struct{}, c.MaxHandlers),
		incoming: newIncomingSet(c),
		handlers: map[string]handler{},
		waiting:  map[uint64]call{},
		lastID:   rand.Uint64(), // a late response to the previous process must not match a new call
	}
	s.open, s.close = context.WithCancel(context.Background())
	var err error
	if s.sender, err = c.Bus.Join(c.Channel, receiver{s}); err != nil {
		return nil, err
	}
	return s, nil
}

// Close stops the service and leaves its channel, so that a new Service can use the channel. [Service.Run]
// cancels the handlers and returns. Waiting and later calls of this Service fail with [net.ErrClosed]. Calls
// from other peers fail with [ErrNoAnswer].
//
// Close is idempotent. If the bus cannot leave channels (see [gossip.Sender]), the service stops anyway, and
// the error wraps [errors.ErrUnsupported].
func (s *Service) Close() error {
	s.close()
	if err := gossip.LeaveChannel(s.sender); err != nil {
		return fmt.Errorf("rpc: leave channel %s: %w", s.cfg.Channel, err)
	}
	return nil
}

// Call sends a request to a peer and decodes the response into out, which may be nil. A call to the local
// peer runs the handler directly. The encoded request may have 64 KiB, and the response just under 5 MiB.
//
// If the handler fails, the error has the handler's text but does not wrap the handler's error. If there
// is no route, the error wraps [gossip.ErrUnreachable]. If ctx ends first, the error wraps its cause, and the
// handler is cancelled. Once the bus has stopped, calls to other peers fail with [gossip.ErrStopped].
//
// If all of the peer's handlers are busy, the request waits in the peer's queue. If that queue is full, or
// the call is about to time out there, the error wraps [gossip.ErrOverloaded], and the handler has not run.
func (s *Service) Call(ctx context.Context, to peer.Name, method string, in, out any) error {
	m, err := s.exchange(ctx, to, method, in)
	switch {
	case err != nil:
		return fmt.Errorf("request to %s: %w", s.name(to), err)
	case m.isRefusal():
		return fmt.Errorf("%s: %w", s.name(to), errBusy)
	case m.kind == failure:
		return fmt.Errorf("%s: %.4096s", s.name(to), m.body)
	case m.kind == unknown:
		return fmt.Errorf("%s: %w %q", s.name(to), ErrUnknownMethod, method)
	case out == nil:
		return nil
	}
	if err := json.Unmarshal(m.body, out); err != nil {
		return fmt.Errorf("invalid response from %s: %w", s.name(to), err)
	}
	return nil
}

// exchange sends a request and waits for its response.
func (s *Service) exchange(ctx context.Context, to peer.Name, method string, in any) (message, error) {
	body, err := json.Marshal(in)
	switch {
	case err != nil:
		return message{}, err
	case s.open.Err() != nil:
		return message{}, net.ErrClosed
	case len(method) > maxMethod:
		return message{}, fmt.Errorf("method name of %d bytes exceeds the limit of %d", len(method), maxMethod)
	case len(body) > maxRequest: // the peer would drop it without a response
		return message{}, fmt.Errorf("%d bytes exceed the limit of %d", len(body), maxRequest)
	}
	m := message{kind: request, method: method, body: body}
	if to == s.cfg.Bus.Self().Name {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		return s.serve(ctx, to, m), nil
	}
	return s.callWithTimeout(ctx, to, m)
}

// roundTrip sends a request to another peer and waits for its response. ctx must have a deadline.
func (s *Service) roundTrip(ctx context.Context, to peer.Name, m message) (message, error) {
	c := call{to, make(chan message, 1)}
	s.mu.Lock()
	s.lastID++
	m.id, s.waiting[s.lastID] = s.lastID, c
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiting, m.id)
	}()
	if err := s.sender.Unicast(ctx, to, m.encode()); err != nil {
		return message{}, cmp.Or(context.Cause(ctx), gossip.StopError(s.sender), err)
	}
	deadline, _ := ctx.Deadline()
	_ = s.sender.Unicast(ctx, to, notice(m.id, time.Until(deadline)).encode()) // otherwise the peer's own timeout applies
	select {
	case response := <-c.response:
		return response, nil
	case <-s.open.Done():
		return message{}, net.ErrClosed
	case <-gossip.Stopped(s.sender):
		return message{}, cmp.Or(context.Cause(ctx), gossip.StopError(s.sender))
	case <-ctx.Done():
		if ctx.Err() == context.Canceled {
			brief, cancel := context.WithTimeout(context.Background(), cancelTimeout)
			defer cancel()
			_ = s.sender.Unicast(brief, to, notice(m.id, 0).encode()) // otherwise the deadline applies
		}
		return message{}, context.Cause(ctx)
	}
}

// complete passes a response to the call that waits for it.
func (s *Service) complete(from peer.Name, m message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c, ok := s.waiting[m.id]; ok && c.to == from {
		delete(s.waiting, m.id)
		c.response <- m
	}
}

// name returns the nickname of a peer, or else its name.
func (s *Service) name(p peer.Name) string {
	m, _ := s.cfg.Bus.Member(p)
	return cmp.Or(m.Nickname, p.String())
}
