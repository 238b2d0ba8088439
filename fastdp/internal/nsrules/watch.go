package nsrules

import (
	"context"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
)

// A cause is a reason to look at a namespace although its wanted state has not changed.
type cause int

const (
	tableChange cause = iota
	routeChange
	lostNotifications
	failure
	causes // the number of causes
)

// pause returns the minimum interval between two verifications of one namespace for a cause. It limits the work
// that a container can cause by changing its rules in a loop.
func (c cause) pause() time.Duration {
	switch c {
	case routeChange:
		// Docker configures a new interface only moments before the container starts, and the routes have to
		// follow in between.
		return 10 * time.Millisecond
	case tableChange:
		return 200 * time.Millisecond
	}
	return time.Second // lost notifications affect all namespaces
}

// A pacer delays the work for one cause in one namespace.
type pacer struct {
	next    time.Time
	waiting bool // a timer is running
}

// after calls f with e.mu held when a delay has passed, unless p is waiting already or Run has returned by then.
// The caller must hold e.mu.
func (e *Engine) after(delay time.Duration, p *pacer, f func()) {
	if p.waiting {
		return
	}
	p.waiting = true
	time.AfterFunc(delay, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if p.waiting = false; e.watching {
			f()
		}
	})
}

// Run restores the rules of a namespace as soon as another program has changed them, and retries failed updates.
// It returns nil when ctx is canceled. If it cannot receive the kernel's notifications, it polls.
func (e *Engine) Run(ctx context.Context) error {
	e.setWatching(true)
	defer e.setWatching(false)
	var wg sync.WaitGroup
	for why, watch := range map[cause]func(context.Context, func(map[int]bool)) error{tableChange: watchTables, routeChange: watchRoutes} {
		wg.Go(func() {
			changed := func(nsids map[int]bool) { e.notify(why, nsids) }
			for watch(ctx, changed) != nil && backoff.Sleep(ctx, verifyInterval) == nil {
				changed(nil)
			}
		})
	}
	wg.Wait()
	return nil
}

func (e *Engine) setWatching(on bool) {
	e.lock()
	defer e.mu.Unlock()
	e.watching = on
}

// notify schedules the verification of the namespaces with the given IDs, or of all namespaces if nsids is nil.
func (e *Engine) notify(why cause, nsids map[int]bool) {
	if nsids == nil {
		why = lostNotifications
	}
	e.lock()
	defer e.mu.Unlock()
	for _, s := range e.spaces {
		// A namespace has no ID until its first interface arrives.
		if s.want.empty() || nsids != nil && s.nsid >= 0 && !nsids[s.nsid] {
			continue
		}
		p := &s.pacers[why]
		e.after(time.Until(p.next), p, func() {
			p.next, s.verify = time.Now().Add(why.pause()), true
			e.schedule(s)
		})
	}
}
