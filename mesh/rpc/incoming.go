package rpc

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// noticeTimeout is how long a handler runs at least if the caller's notice is lost. It is generous, because
// the caller may have a longer timeout than this peer.
const noticeTimeout = time.Minute

var (
	errAbandoned = errors.New("the caller has given up or left")
	errOverdue   = errors.New("the request has exceeded the timeout, and the caller's deadline is unknown")
)

// An incoming is a request from another peer, from its arrival until its handler has returned.
type incoming struct {
	message
	from     peer.Name
	arrived  time.Time
	refused  bool            // the queue was full when the request arrived
	patience *time.Timer     // fires when the request should stop waiting for a handler
	wanted   context.Context // done when the handler should stop
	cancel   context.CancelCauseFunc

	// incomingSet.mu guards the remaining fields.
	queued   bool        // the request counts towards the limits of the queue
	deadline time.Time   // from the caller's notice
	expiry   *time.Timer // nil until the caller sends a notice
	overdue  *time.Timer // runs from the start of the handler until a notice arrives
}

type incomingKey struct {
	from peer.Name
	id   uint64
}

// An incomingSet limits the requests that wait for a handler, and cancels the requests whose callers no
// longer wait. It is safe for concurrent use.
type incomingSet struct {
	timeout     time.Duration // how long a caller is assumed to wait if its notice is lost
	maxHandlers int
	arrived     chan struct{} // signals that takeNew has a result

	mu          sync.Mutex
	requests    map[incomingKey]*incoming
	fresh       []*incoming // not yet returned by takeNew
	admitted    int         // requests that are queued or being handled
	queuedBytes int
	unmatched   unmatchedNotices
}

func newIncomingSet(c Config) *incomingSet {
	return &incomingSet{
		timeout:     cmp.Or(c.Timeout, defaultTimeout),
		maxHandlers: c.MaxHandlers,
		arrived:     make(chan struct{}, 1),
		requests:    map[incomingKey]*incoming{},
	}
}

// add registers a request, unless it is a duplicate of a request that is still in the set. It returns an
// error if there is not even room to refuse the request.
func (s *incomingSet) add(from peer.Name, m message) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	key := incomingKey{from, m.id}
	if s.requests[key] != nil {
		return nil
	}

	r := &incoming{message: m, from: from, arrived: time.Now()}
	switch {
	case s.admitted-s.maxHandlers < maxWaiting && s.queuedBytes+len(m.body) <= maxWaitingBytes:
		r.queued = true
		s.admitted++
		s.queuedBytes += len(m.body)
	case len(s.requests)-s.admitted < maxRefusals:
		r.refused = true
		r.body = nil
	default:
		return errBusy
	}

	r.patience = time.NewTimer(patience(s.timeout))
	r.wanted, r.cancel = context.WithCancelCause(context.Background())
	if deadline, ok := s.unmatched.deadline(key); ok {
		r.expire(time.Until(deadline))
	}

	s.requests[key] = r
	s.fresh = append(s.fresh, r)
	chans.Wake(s.arrived)
	return nil
}

// takeNew returns the requests that were added since the last call.
func (s *incomingSet) takeNew() (list []*incoming) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list, s.fresh = s.fresh, nil
	return list
}

// start records that the handler of a request is about to run.
func (s *incomingSet) start(r *incoming) {
	s.mu.Lock()
	defer s.mu.Unlock()

	r.queued = false
	s.queuedBytes -= len(r.body)

	// The notice may have been lost. A handler that waits for its context would then keep its slot forever.
	if r.expiry == nil {
		r.overdue = time.AfterFunc(max(s.timeout, noticeTimeout), func() { r.cancel(errOverdue) })
	}
}

func (s *incomingSet) remove(r *incoming) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.requests, incomingKey{r.from, r.id})
	if !r.refused {
		s.admitted--
	}
	if r.queued {
		s.queuedBytes -= len(r.body)
	}

	for _, timer := range []*time.Timer{r.patience, r.expiry, r.overdue} {
		if timer != nil {
			timer.Stop()
		}
	}
}

// timeLeft returns how long the caller of a request will still wait. It is negative without a notice.
func (s *incomingSet) timeLeft(r *incoming) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Until(r.deadline)
}

// expire cancels a request after the given time.
func (s *incomingSet) expire(from peer.Name, id uint64, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := incomingKey{from, id}
	if r := s.requests[key]; r != nil {
		r.expire(wait)
	} else {
		s.unmatched.add(key, time.Now().Add(wait))
	}
}

func (r *incoming) expire(wait time.Duration) {
	switch {
	case wait <= 0:
		r.cancel(errAbandoned)
	case r.expiry == nil:
		if r.overdue != nil {
			r.overdue.Stop()
		}
		r.deadline = time.Now().Add(wait)
		r.patience.Reset(patience(wait))
		r.expiry = time.AfterFunc(wait, func() { r.cancel(errAbandoned) })
	}
}

// peerGone cancels the requests of a peer.
func (s *incomingSet) peerGone(name peer.Name) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.requests {
		if r.from == name {
			r.cancel(errAbandoned)
		}
	}
}
