package rpc

import (
	"context"
	"time"
)

const (
	// maxWaiting and maxWaitingBytes limit the requests that wait for a handler. Further requests are refused.
	maxWaiting      = 10_000
	maxWaitingBytes = 32 << 20
	// maxRefusals limits the refusals that wait to be sent. Further requests are dropped.
	maxRefusals = 10_000
)

// patience returns how long a request may wait for a handler if its caller waits for the given time.
// The remainder lets the refusal reach the caller, who then knows that the request was not handled.
func patience(wait time.Duration) time.Duration {
	return wait - min(wait/10, time.Second)
}

// awaitSlot takes one of the MaxHandlers slots for a request. It reports false if the request has to be refused.
func (s *Service) awaitSlot(ctx context.Context, r *incoming) bool {
	if r.refused {
		return false
	}

	// A free slot takes precedence over a timer that has already fired.
	select {
	case s.slots <- struct{}{}:
		return true
	default:
	}

	select {
	case s.slots <- struct{}{}:
		return true
	case <-r.patience.C:
	case <-r.wanted.Done():
	case <-ctx.Done():
	}
	return false
}
