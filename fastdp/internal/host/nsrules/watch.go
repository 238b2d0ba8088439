package nsrules

import (
	"context"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// A cause is a reason to verify a namespace although its wanted state has not changed.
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

// notices holds the IDs of the namespaces for which the kernel has reported a change. The values are the
// generations of their rulesets, or 0 for a change of routes. A nil map stands for all namespaces.
type notices map[int]uint32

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
		p.waiting = false
		if e.watching {
			f()
		}
	})
}

// Run restores the rules of a namespace as soon as another program has changed them, and retries failed updates.
// As a safety net, it verifies one namespace every sweepInterval. It returns nil when ctx is canceled. If it cannot receive the kernel's notifications, it polls.
func (e *Engine) Run(ctx context.Context) error {
	e.setWatching(true)
	e.passTurn()
	defer e.setWatching(false)
	var wg sync.WaitGroup
	for why, watch := range map[cause]func(context.Context, func(notices)) error{tableChange: watchTables, routeChange: e.watchRoutes} {
		wg.Go(func() {
			changed := func(n notices) { e.notify(why, n) }
			for watch(ctx, changed) != nil && backoff.Sleep(ctx, verifyInterval) == nil {
				changed(nil)
			}
		})
	}
	for backoff.Sleep(ctx, sweepInterval) == nil {
		e.sweep()
	}
	wg.Wait()
	return nil
}

func (e *Engine) setWatching(on bool) {
	e.lock()
	defer e.mu.Unlock()
	e.watching = on
}

// sweep verifies the namespace that has gone longest without a verification.
func (e *Engine) sweep() {
	e.lock()
	defer e.mu.Unlock()
	var oldest *space
	for _, s := range e.spaces {
		if s.isDue() && !s.forgotten && s.running == nil && (oldest == nil || s.verified.Before(oldest.verified)) {
			oldest = s
		}
	}
	if oldest != nil {
		oldest.verify = true
		e.schedule(oldest)
	}
}

// notify schedules the verification of the namespaces that have changed.
func (e *Engine) notify(why cause, changed notices) {
	e.lock()
	defer e.mu.Unlock()
	if changed == nil {
		for _, s := range e.spaces {
			e.examine(s, lostNotifications)
		}
		return
	}
	for nsid, generation := range changed {
		for s := range e.byNSID[nsid] {
			s.announced = max(s.announced, generation)
			e.examine(s, why)
		}
	}
	for s := range e.byNSID[-1] { // a namespace has no ID until its first interface arrives
		e.examine(s, why)
	}
}

// examine schedules an update that looks for the cause of a notification. The caller must hold e.mu.
func (e *Engine) examine(s *space, why cause) {
	if s.want.empty() || why == routeChange && len(s.want.routing.routes) == 0 {
		return
	}
	p := &s.pacers[why]
	e.after(time.Until(p.next), p, func() {
		p.next = time.Now().Add(why.pause())
		s.verify = s.verify || why != tableChange || s.nsid < 0 // otherwise the update compares the generations
		e.schedule(s)
	})
}

// setNSID records the ID by which notifications refer to a namespace. The caller must hold e.mu.
func (e *Engine) setNSID(s *space, nsid int) {
	e.unindex(s)
	s.nsid = nsid
	if e.byNSID[nsid] == nil {
		e.byNSID[nsid] = map[*space]bool{}
	}
	e.byNSID[nsid][s] = true
}

func (e *Engine) unindex(s *space) {
	delete(e.byNSID[s.nsid], s)
	if len(e.byNSID[s.nsid]) == 0 {
		delete(e.byNSID, s.nsid)
	}
}
