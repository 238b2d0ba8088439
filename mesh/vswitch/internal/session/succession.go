package session

import (
	"context"
	"time"

	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// settleTime is how long a relay has to work before this end asks for a new link. A relay that has just started
// often replaces its first connections, because both ends have dialled.
const settleTime = 2 * time.Second

// A succession replaces a link that has outlived its stream, once a relay is back. The link carries the frames
// until a handshake has succeeded, because the other end may learn of the relay later, and the relay may vanish again.
type succession struct {
	routed time.Time // when the relay returned; zero without a relay
	next   time.Time // when this end may dial

	// These fields are set while a handshake runs.
	result chan *link // receives nil if the handshake fails
	cancel context.CancelFunc
}

// advance starts a handshake if one is due. Without a relay, it cancels the handshake, and even a stream from
// the peer has to wait, because frames would have no path until the new link is ready.
func (n *succession) advance(s *session, tables *table.Snapshot) {
	if !hasRelay(tables.Table(s.remote)) {
		n.routed = time.Time{}
		if n.cancel != nil {
			n.cancel()
		}
		return
	}

	now := time.Now()
	if n.routed.IsZero() {
		n.routed, n.next = now, now.Add(settleTime)
	}

	// A peer that dials may already have retired its link, and then has no path until we answer.
	due := !now.Before(n.next) || len(s.incoming) > 0
	if !due || n.result != nil {
		return
	}

	ctx, cancel := context.WithCancel(s.ctx)
	result := make(chan *link, 1)
	n.result, n.cancel = result, cancel

	go func() {
		l, err := s.connect(ctx, nil)
		if err != nil {
			s.cfg.Log.Debug("session not replaced", "peer", s.remote, "err", err)
		}
		result <- l
	}()
}

// finish must follow the receipt of a result.
func (n *succession) finish() {
	n.cancel()
	n.result, n.cancel = nil, nil
	n.next = time.Now().Add(settleTime)
}

// abandon ends a handshake that is still running.
func (n *succession) abandon() {
	if n.result == nil {
		return
	}

	n.cancel()
	if l := <-n.result; l != nil {
		l.discard()
	}
}

// isOverdue reports whether the old link has to end without a successor. The peer or a relay may be refusing this host.
func (n *succession) isOverdue() bool {
	return !n.routed.IsZero() && time.Since(n.routed) >= settleTime+handshakeTimeout
}
