package session

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	handshakeTimeout = 10 * time.Second
	minRetry         = 100 * time.Millisecond // after a failure; doubles each time
	maxRetry         = 10 * time.Second
	unsupportedRetry = time.Minute // the peer may have been upgraded by then
)

var (
	errHandshakePending = errors.New("the session handshake is in progress")
	errReplaced         = errors.New("replaced by a new session")
	errFailedLink       = errors.New("the link of the connection to the peer has failed")
	errIdle             = errors.New("idle")

	errNoDiscovery = unsupportedError("discovery is disabled on one of the peers")
)

// unsupportedError explains why two peers have no session, and why an early retry is pointless.
type unsupportedError string

func (e unsupportedError) Error() string { return string(e) }
func (unsupportedError) Unwrap() error   { return errors.ErrUnsupported }

// A session is the state for one peer. It outlives the individual streams and links.
type session struct {
	*Manager
	remote   peer.Name
	incoming chan net.Conn // a stream that the peer has opened
	wake     chan struct{} // the tables or the link have changed
	queue    Queue

	used    atomic.Bool
	renew   atomic.Bool           // the key has to be replaced
	problem atomic.Pointer[error] // why the last link or handshake ended
	link    atomic.Pointer[link]
}

func (s *session) dropIncoming() {
	select {
	case conn := <-s.incoming:
		_ = conn.Close()
	default:
	}
}

func (s *session) signal() { chans.Wake(s.wake) }

// touch records that the session is in use. It avoids writing to a cache line that CPUs share.
func (s *session) touch() {
	if !s.used.Load() {
		s.used.Store(true)
		s.signal()
	}
}

// startHolding makes frames wait for the next link, so that relays cannot read them.
func (s *session) startHolding() {
	if !s.cfg.Encrypted() || !s.cfg.Responsive(s.remote) {
		return
	}

	// The frames are being rerouted after a failure, and the handshake would prolong the outage.
	if s.hasFailedLink() || s.hasLostConnection() {
		return
	}

	// A kernel tunnel cannot carry envelopes.
	if s.cfg.Tables.Load().RoutedLink(s.remote).InKernel() {
		return
	}

	s.queue.hold(s.cfg.Send)
}

// hasLostConnection reports whether the connection to the peer has just failed. A restart, a sparse mesh and
// a leaf close connections on purpose.
func (s *session) hasLostConnection() bool {
	tables := s.cfg.Tables.Load()
	return tables.JustDisconnected(s.remote) && !tables.Expects(s.remote) && !tables.OnDemand(s.remote)
}

// releaseIfAdjacent sends the waiting frames if a connection has made the session unnecessary.
func (s *session) releaseIfAdjacent() {
	if s.cfg.Tables.Load().Table(s.remote).Adjacent {
		s.queue.release()
	}
}

// hasFailedLink reports whether the peer is a neighbour whose link has worked before. That link keeps
// probing for a direct path. The session leaves the search to it, and so respects its hold-down. A
// sparse mesh also withdraws connections that work, shortly before it closes them.
func (s *session) hasFailedLink() bool {
	tables := s.cfg.Tables.Load()
	c := tables.Connection(s.remote)
	if c == nil || !c.Established {
		return false
	}
	return c.Down() || c.Lossy || !tables.OnDemand(s.remote) || tables.Table(s.remote).Reason == paths.Costlier
}

// run sets up one link after another, until the session is idle or the switch stops.
func (s *session) run() {
	defer s.queue.release()
	retry := backoff.Delay{Min: minRetry, Max: maxRetry}
	for {
		started := time.Now()
		s.renew.Store(false)
		l, err := s.connect(s.ctx, s.wake)
		for next := l; next != nil; {
			next, err = next.serve()
		}
		if l != nil && time.Since(started) > maxRetry {
			retry.Reset()
		}
		s.problem.Store(&err)
		s.cfg.Log.Debug("session ended", "peer", s.remote, "err", err)
		pause := retry.Next()
		switch {
		case errors.Is(err, errReplaced):
			continue
		case errors.Is(err, errors.ErrUnsupported) && !s.cfg.Tables.Load().OnDemand(s.remote):
			pause = unsupportedRetry
			s.queue.release()
		}
		if (err == errIdle || !s.pause(pause)) && s.remove(s) {
			s.cfg.Ended(s.remote)
			return
		}
	}
}

// pause waits before the next handshake, and reports whether the session is still needed. Frames keep
// waiting for up to maxHold, because the peer may have refused this stream in favour of its own. If the
// peer has left, the session ends, so that frames wait again when the peer returns.
func (s *session) pause(d time.Duration) bool {
	if d > time.Second || !s.cfg.Tables.Load().Sparse() { // an idle tunnel is restored without any further frame
		s.used.Store(false)
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	for {
		if _, routed := s.cfg.Tables.Load().Routes.NextHop(s.remote); !routed {
			return false
		}
		s.releaseIfAdjacent()
		select {
		case <-s.wake:
			if s.renew.Load() {
				return true
			}
		case conn := <-s.incoming:
			s.accept(conn, s.remote)
			return true
		case <-timer.C:
			return s.used.Load()
		case <-s.ctx.Done():
			return false
		}
	}
}

// connect performs the handshake on a stream from the peer, or else on a new stream. If both peers dial at
// once, the stream of the peer with the lower name survives. wake is nil if a link is watching the tables.
func (s *session) connect(ctx context.Context, wake <-chan struct{}) (*link, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	select {
	case conn := <-s.incoming:
		return s.handshake(ctx, conn, false)
	default:
	}
	switch {
	case s.cfg.Encrypted():
	case !s.cfg.AllowDirect:
		return nil, errNoDiscovery
	case s.hasFailedLink():
		return nil, errFailedLink
	}
	dialling, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	var l *link
	done := make(chan error)
	go func() {
		conn, err := s.cfg.Dial(dialling, s.remote)
		if err == nil {
			l, err = s.handshake(dialling, conn, true)
		}
		done <- err
	}()
	for {
		select {
		case err := <-done:
			return l, err
		case <-wake:
			s.releaseIfAdjacent()
		case conn := <-s.incoming:
			if s.cfg.Tables.Load().Self < s.remote {
				_ = conn.Close()
				continue
			}
			cancel()
			if <-done == nil {
				l.discard()
			}
			return s.handshake(ctx, conn, false)
		}
	}
}
