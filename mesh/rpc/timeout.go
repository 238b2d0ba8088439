package rpc

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// defaultTimeout applies if neither Config.Timeout nor the caller's context sets a limit.
const defaultTimeout = 5 * time.Second

// callWithTimeout is roundTrip with the time limit that Config.Timeout describes.
func (s *Service) callWithTimeout(ctx context.Context, to peer.Name, m message) (message, error) {
	deadline, ok := ctx.Deadline()
	outlastsDefault := ok && time.Until(deadline) > defaultTimeout
	if s.cfg.Timeout != 0 || !outlastsDefault {
		ctx, cancel := context.WithTimeoutCause(ctx, cmp.Or(s.cfg.Timeout, defaultTimeout), ErrNoAnswer)
		defer cancel()
		return s.roundTrip(ctx, to, m)
	}

	// The deadline may be hours away, and a peer that has left or restarted will never respond.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	called, _ := s.cfg.Bus.Member(to)
	go func() { cancel(s.awaitDeparture(ctx, to, called.UID)) }()

	response, err := s.roundTrip(ctx, to, m)
	if err != nil && ctx.Err() == context.DeadlineExceeded {
		err = fmt.Errorf("%w: %w", ErrNoAnswer, err)
	}
	return response, err
}

// awaitDeparture returns an error once a peer has left, has restarted or lacks the service, or nil when ctx
// is done. Its first check comes after defaultTimeout, so a longer deadline never makes a call fail sooner.
func (s *Service) awaitDeparture(ctx context.Context, name peer.Name, uid peer.UID) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(defaultTimeout):
		}

		if current, ok := s.cfg.Bus.Member(name); !ok || current.UID != uid {
			return fmt.Errorf("%w: the peer has left or restarted", ErrNoAnswer)
		}
		if !s.mayHaveService(name) {
			return fmt.Errorf("%w: the peer has no service on channel %s", ErrNoAnswer, s.cfg.Channel)
		}
	}
}

// mayHaveService reports false if a peer is known to lack the channel. Thousands of calls may be waiting for
// one peer, so concurrent callers share one question.
func (s *Service) mayHaveService(name peer.Name) bool {
	channel, ok := s.sender.(gossip.SubscriberSender)
	if !ok {
		return true
	}

	joined, _, _ := s.asking.Do(name.String(), func() (any, error) { return channel.MayHaveJoined(s.open, name), nil })
	return joined.(bool)
}
