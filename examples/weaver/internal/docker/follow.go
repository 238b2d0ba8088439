package docker

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/chans"
)

// follower is the state of the goroutine that connects a container. Each container has at most one
// follower, so retries do not pile up and an old response from Docker cannot overwrite a newer one.
type follower struct {
	wake chan struct{} // holds a value if an event has arrived since the last attempt began
	news news          // guarded by Watcher.mu
}

// news summarizes the events of a container.
type news struct {
	isNew bool // one of the events was a start; see attach
	// ending is the container's health if the last event was its stop signal or its exit. The follower then
	// sends no request, because Docker may be shutting down, and systemd would start it again.
	ending api.Health
}

// follow connects a container in the background, and retries until that succeeds or the container
// exits.
func (w *Watcher) follow(ctx context.Context, work *sync.WaitGroup, id string, n news) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.followers[id]
	if f == nil {
		f = &follower{wake: make(chan struct{}, 1)}
		w.followers[id] = f
		work.Go(func() { w.runFollower(ctx, id, f) })
	}
	f.news = news{isNew: f.news.isNew || n.isNew, ending: n.ending}
	chans.Wake(f.wake)
}

func (w *Watcher) runFollower(ctx context.Context, id string, f *follower) {
	for {
		n, pending := w.nextAttempt(ctx, id, f)
		if !pending {
			return
		}
		var err error
		if n.ending != "" {
			err = w.setStatus(ctx, id, "", n.ending)
		} else {
			err = w.started(ctx, id, n.isNew)
		}
		if err == nil {
			w.awaitRecheck(ctx, id, f)
		}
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
		chans.Wake(f.wake)
	}
}

// awaitRecheck schedules another attempt for a container whose health may change without an event. It
// returns when that attempt is due, or when an event arrives.
func (w *Watcher) awaitRecheck(ctx context.Context, id string, f *follower) {
	w.mu.Lock()
	delay := w.statuses[id].recheck
	w.mu.Unlock()
	if delay <= 0 {
		return
	}
	select {
	case <-f.wake:
	case <-ctx.Done():
	case <-time.After(delay):
		if stopped(ctx, w.API()) { // the request would start Docker again
			return
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(f.wake) == 0 {
			f.news.ending = ""
		}
	}
	chans.Wake(f.wake)
}

// nextAttempt takes the follower's pending events. If there are none, it removes the follower.
func (w *Watcher) nextAttempt(ctx context.Context, id string, f *follower) (n news, pending bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(f.wake) == 0 || ctx.Err() != nil {
		delete(w.followers, id)
		return n, false
	}
	<-f.wake
	n, f.news.isNew = f.news, false
	return n, true
}
