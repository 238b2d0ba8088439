package docker

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
)

// follower is the state of the goroutine that connects a container. Each container has at most one
// follower, so retries do not pile up and an old response from Docker cannot overwrite a newer one.
type follower struct {
	wake  chan struct{} // holds a value if an event has arrived since the last attempt began
	isNew bool          // one of these events was a start; guarded by Watcher.mu
}

// follow connects a container in the background, and retries until that succeeds or the container
// exits. isNew is as for attach.
func (w *Watcher) follow(ctx context.Context, work *errgroup.Group, id string, isNew bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.followers[id]
	if f == nil {
		f = &follower{wake: make(chan struct{}, 1)}
		w.followers[id] = f
		work.Go(func() error { w.runFollower(ctx, id, f); return nil })
	}
	f.isNew = f.isNew || isNew
	poke(f.wake)
}

func (w *Watcher) runFollower(ctx context.Context, id string, f *follower) {
	for {
		isNew, pending := w.nextAttempt(ctx, id, f)
		if !pending {
			return
		}
		err := w.started(ctx, id, isNew)
		if err == nil || ctx.Err() != nil || errors.Is(err, errEnded) {
			continue
		}
		w.Log.Warn("container not fully connected", "container", id, "err", err)
		if errors.Is(err, errElsewhere) || errors.Is(err, dns.ErrInvalidName) { // a retry cannot help
			continue
		}
		select {
		case <-f.wake:
		case <-time.After(maxRetry):
		case <-ctx.Done():
		}
		poke(f.wake)
	}
}

// nextAttempt takes the follower's pending events. If there are none, it removes the follower.
func (w *Watcher) nextAttempt(ctx context.Context, id string, f *follower) (isNew, pending bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(f.wake) == 0 || ctx.Err() != nil {
		delete(w.followers, id)
		return false, false
	}
	<-f.wake
	isNew, f.isNew = f.isNew, false
	return isNew, true
}

// poke signals on a channel with a buffer of one, unless a signal is already pending.
func poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
