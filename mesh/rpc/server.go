package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// sendTimeout limits how long a response waits for a congested path, unless the caller waits longer.
const sendTimeout = 10 * time.Second

// The request of a peer that has just connected can overtake the topology update with the route back to that
// peer. The response then waits for that route, for as long as a large mesh gathers updates. The time counts
// from the request's arrival, so that a queue of such requests holds up the handlers only once.
const (
	minRoutePause = 20 * time.Millisecond
	maxRoutePause = 320 * time.Millisecond
	routeTimeout  = 2 * time.Second
)

var errBusy error = busyError{}

// A busyError reports a refused request. Its text is part of the protocol.
type busyError struct{}

func (busyError) Error() string { return "too many requests" }
func (busyError) Unwrap() error { return gossip.ErrOverloaded }

type handler func(ctx context.Context, from peer.Name, body []byte) (any, error)

// Handle sets the handler for a method, whose name may have 64 bytes. Each request runs in its own
// goroutine, and from may be the local peer. If f fails or panics, the caller gets an error.
//
// The context of f ends when f returns, when the caller cancels the call, times out or leaves the mesh,
// and when [Service.Run] stops. If the message with the caller's deadline is lost, the context ends after
// a minute, or after Config.Timeout if that is longer.
func Handle[In, Out any](s *Service, method string, f func(ctx context.Context, from peer.Name, in In) (Out, error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handlers[method] = func(ctx context.Context, from peer.Name, body []byte) (_ any, err error) {
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("handler of %q panicked: %v", method, p)
			}
		}()
		var in In
		if err := json.Unmarshal(body, &in); err != nil {
			return nil, fmt.Errorf("invalid request: %w", err)
		}
		return f(ctx, from, in)
	}
}

// Run handles requests from other peers until ctx is done or the service is closed, and then cancels the
// handlers and waits for them. It may be called only once. A Service that only makes calls does not need
// to run.
func (s *Service) Run(ctx context.Context) error {
	if s.started.Swap(true) {
		return fmt.Errorf("rpc: %w", lifecycle.ErrRunBefore)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for {
		select {
		case <-s.incoming.arrived:
			for _, r := range s.incoming.takeNew() {
				wg.Go(func() { s.handle(ctx, r) })
			}
		case <-s.open.Done():
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// handle serves a request once a slot is free, or refuses it.
func (s *Service) handle(ctx context.Context, r *incoming) {
	defer s.incoming.remove(r)
	if !s.awaitSlot(ctx, r) {
		s.respond(ctx, r, refusal(r.id))
		return
	}
	defer func() { <-s.slots }()
	s.incoming.start(r)

	call, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(r.wanted, func() { cancel(context.Cause(r.wanted)) })()
	s.respond(ctx, r, s.serve(call, r.from, r.message))
}

// serve calls the handler of a request and returns the response.
func (s *Service) serve(ctx context.Context, from peer.Name, r message) message {
	s.mu.Lock()
	handle := s.handlers[r.method]
	s.mu.Unlock()
	if handle == nil {
		return message{kind: unknown, id: r.id}
	}
	out, err := handle(ctx, from, r.body)
	if err != nil {
		return r.fail(err)
	}
	body, err := json.Marshal(out)
	if err != nil {
		return r.fail(err)
	}
	if len(body) > maxResponse {
		return r.fail(fmt.Errorf("response too large: %d bytes", len(body)))
	}
	return message{kind: answer, id: r.id, body: body}
}

// respond sends a response, unless the caller has given up.
func (s *Service) respond(ctx context.Context, r *incoming, m message) {
	ctx, cancel := context.WithTimeout(ctx, max(sendTimeout, s.incoming.timeLeft(r)))
	defer cancel()

	msg := m.encode()
	pause := backoff.Delay{Min: minRoutePause, Max: maxRoutePause}
	for context.Cause(r.wanted) != errAbandoned {
		err := s.sender.Unicast(ctx, r.from, msg)
		if !errors.Is(err, gossip.ErrUnreachable) || time.Since(r.arrived) >= routeTimeout {
			return // after an error, the caller times out
		}

		if backoff.Sleep(ctx, pause.Next()) != nil {
			return
		}
	}
}

// receiver keeps the methods of gossip.Receiver out of the API of Service.
type receiver struct{ s *Service }

func (r receiver) OnUnicast(from peer.Name, msg []byte) error {
	m, err := decode(msg)
	switch wait, isNotice := m.wait(); {
	case err != nil:
		return err
	case isNotice:
		r.s.incoming.expire(from, m.id, wait)
		return nil
	case m.kind != request:
		r.s.complete(from, m)
		return nil
	case len(m.body) > maxRequest:
		return fmt.Errorf("request too large: %d bytes", len(m.body))
	}
	return r.s.incoming.add(from, m)
}

func (receiver) OnBroadcast(peer.Name, []byte) (gossip.Data, error) { return nil, nil }
func (receiver) OnGossip([]byte) (gossip.Data, error)               { return nil, nil }
func (r receiver) OnPeerGone(name peer.Name)                        { r.s.incoming.peerGone(name) }
func (receiver) State() gossip.Data                                 { return nil }
