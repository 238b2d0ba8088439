package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// Channel is the name of the gossip channel.
const Channel = "weaver-rpc"

const (
	// AnswerTime is the timeout of [Service.Call].
	AnswerTime = 5 * time.Second

	maxServed  = 16 // requests of other peers at the same time
	maxRequest = 64 << 10
	sendTime   = 10 * time.Second
)

var (
	// ErrNoAnswer means that a peer did not respond in time. It may run Weave Net or an older
	// weaver, or be overloaded.
	ErrNoAnswer = errors.New("no answer")
	// ErrUnsupported means that a peer does not support the request, because it runs an earlier version.
	ErrUnsupported = errors.New("the peer's version does not support this request")
	// errBusy is the failure of requests beyond maxServed.
	errBusy = errors.New("too many requests")
)

// outageError explains an ErrNoAnswer by the state of the network.
type outageError string

func (e outageError) Error() string { return string(e) }

// Silence turns an error from [Service.Call] into an explanation for the user.
func Silence(err error) string {
	var outage outageError
	switch {
	case errors.As(err, &outage):
		return "cannot report: " + string(outage)
	case errors.Is(err, ErrNoAnswer):
		return "cannot report: it runs Weave Net or an earlier version of weaver, or is overloaded"
	case errors.Is(err, ErrUnsupported):
		return "cannot report: it runs an earlier version of weaver"
	}
	return err.Error()
}

// Handler serves the requests of one method. from may be this peer. The result is encoded as JSON.
type Handler func(ctx context.Context, from peer.Name, body []byte) (any, error)

// Service sends requests to other peers and serves their requests. It is safe for concurrent use,
// except for [Handle].
type Service struct {
	// Outage is asked when a peer does not answer. It returns what is wrong with the path to the peer, or
	// "" if the path works. It is optional, and must be set before the first call.
	Outage func(peer.Name) string

	bus      gossip.Bus
	sender   gossip.Sender
	handlers map[string]Handler

	mu      sync.Mutex
	ctx     context.Context // of Run; nil if it does not run
	served  int
	running sync.WaitGroup // of handlers
	next    uint64
	waiting map[uint64]call
}

// call is a request that waits for its answer.
type call struct {
	to     peer.Name
	answer chan message
}

// New joins the gossip channel. Add all handlers before the bus runs.
func New(bus gossip.Bus) (*Service, error) {
	s := &Service{bus: bus, handlers: map[string]Handler{}, waiting: map[uint64]call{}}
	var err error
	s.sender, err = bus.Join(Channel, (*receiver)(s))
	return s, err
}

// Handle adds the handler for a method, with a body of type In.
func Handle[In any](s *Service, method string, f func(ctx context.Context, from peer.Name, in In) (any, error)) {
	s.handlers[method] = func(ctx context.Context, from peer.Name, body []byte) (any, error) {
		var in In
		if err := json.Unmarshal(body, &in); err != nil {
			return nil, fmt.Errorf("invalid request: %w", err)
		}
		return f(ctx, from, in)
	}
}

// Run serves requests until ctx is canceled, and then waits for the running handlers.
func (s *Service) Run(ctx context.Context) error {
	s.mu.Lock()
	s.ctx = ctx
	s.mu.Unlock()
	<-ctx.Done()
	s.mu.Lock()
	s.ctx = nil
	s.mu.Unlock()
	s.running.Wait()
	return nil
}

// Call sends a request to a peer and decodes the response into out, which may be nil. A request to
// the local peer calls the handler directly. The encoded request must not exceed 64 KiB.
func (s *Service) Call(ctx context.Context, to peer.Name, method string, in, out any) error {
	err := s.call(ctx, to, method, in, out)
	if errors.Is(err, ErrNoAnswer) && s.Outage != nil {
		if outage := s.Outage(to); outage != "" {
			return fmt.Errorf("%w: %w", err, outageError(outage))
		}
	}
	return err
}

func (s *Service) call(ctx context.Context, to peer.Name, method string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	if len(body) > maxRequest { // the peer would drop it without a response
		return fmt.Errorf("request to %s: %d bytes exceed the limit of %d", s.name(to), len(body), maxRequest)
	}
	if to == s.bus.Self().Name {
		return s.callSelf(ctx, method, body, out)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, AnswerTime, ErrNoAnswer)
	defer cancel()
	c := call{to, make(chan message, 1)}
	s.mu.Lock()
	s.next++
	id := s.next
	s.waiting[id] = c
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiting, id)
	}()
	if err := s.sender.Unicast(ctx, to, message{kind: request, id: id, method: method, body: body}.encode()); err != nil {
		return fmt.Errorf("request to %s: %w", s.name(to), err)
	}
	select {
	case m := <-c.answer:
		return s.result(to, m, out)
	case <-ctx.Done():
		return fmt.Errorf("request to %s: %w", s.name(to), context.Cause(ctx))
	}
}

func (s *Service) callSelf(ctx context.Context, method string, body []byte, out any) error {
	m := s.serve(ctx, s.bus.Self().Name, message{method: method, body: body})
	return s.result(s.bus.Self().Name, m, out)
}

func (s *Service) result(from peer.Name, m message, out any) error {
	switch {
	case m.kind == failure:
		return fmt.Errorf("%s: %.4096s", s.name(from), m.body)
	case m.kind == unknown:
		return fmt.Errorf("%s: %w", s.name(from), ErrUnsupported)
	case out == nil:
		return nil
	}
	if raw, ok := out.(*json.RawMessage); ok && json.Valid(m.body) {
		*raw = m.body
		return nil
	}
	if err := json.Unmarshal(m.body, out); err != nil {
		return fmt.Errorf("invalid response from %s: %w", s.name(from), err)
	}
	return nil
}

// name returns the nickname of a peer, or its name.
func (s *Service) name(p peer.Name) string {
	if m, _ := s.bus.Member(p); m.Nickname != "" {
		return m.Nickname
	}
	return p.String()
}

// serve calls the handler of a request and returns the answer.
func (s *Service) serve(ctx context.Context, from peer.Name, m message) message {
	handler := s.handlers[m.method]
	if handler == nil {
		return message{kind: unknown, id: m.id}
	}
	out, err := handler(ctx, from, m.body)
	var body []byte
	if err == nil {
		body, err = json.Marshal(out)
	}
	if err == nil && len(body) > gossip.MaxMessage/2 {
		err = fmt.Errorf("response too large: %d bytes", len(body))
	}
	if err != nil {
		return message{kind: failure, id: m.id, body: []byte(err.Error())}
	}
	return message{kind: answer, id: m.id, body: body}
}

// receiver has the methods for the bus.
type receiver Service

func (r *receiver) OnUnicast(from peer.Name, msg []byte) error {
	m, err := decode(msg)
	if err != nil {
		return err
	}
	if m.kind == request {
		return (*Service)(r).accept(from, m)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if c, waits := r.waiting[m.id]; waits && c.to == from {
		delete(r.waiting, m.id)
		c.answer <- m
	}
	return nil
}

// accept serves a request in a goroutine of its own.
func (s *Service) accept(from peer.Name, m message) error {
	if len(m.body) > maxRequest {
		return fmt.Errorf("request too large: %d bytes", len(m.body))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx == nil {
		return nil
	}
	if s.served >= 2*maxServed {
		return errBusy
	}
	ctx, free := s.ctx, s.served < maxServed
	s.served++
	s.running.Go(func() {
		defer func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.served--
		}()
		out := message{kind: failure, id: m.id, body: []byte(errBusy.Error())}
		if free {
			out = s.serve(ctx, from, m)
		}
		ctx, cancel := context.WithTimeout(ctx, sendTime)
		defer cancel()
		_ = s.sender.Unicast(ctx, from, out.encode()) // the caller has a time limit
	})
	return nil
}

func (r *receiver) OnBroadcast(peer.Name, []byte) (gossip.Data, error) { return nil, nil }
func (r *receiver) OnGossip([]byte) (gossip.Data, error)               { return nil, nil }
func (r *receiver) OnPeerGone(peer.Name)                               {}
func (r *receiver) State() gossip.Data                                 { return nil }
