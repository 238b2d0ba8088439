// Package runner drives the state machine of a link, for every overlay.
//
// A link's protocol is a state machine without sockets, goroutines or clock, which returns the
// actions that it wants done. The link embeds a [Runner], passes inputs to the machine with
// [Runner.Update], and calls [Start] to have its timers run and its actions carried out.
package runner

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
)

// Runner holds the lock, the goroutine and the shutdown of one link. Call Init before any other
// method.
type Runner struct {
	// Mu guards the state machine.
	Mu sync.Mutex
	// Calls tracks the calls that other goroutines make into the link, such as Send.
	Calls calls

	started  bool        // guarded by Mu
	stopped  atomic.Bool // set with Mu held
	wakeup   chan struct{}
	running  sync.WaitGroup
	stopping sync.Once
}

// Init prepares r for use. It starts nothing.
func (r *Runner) Init() {
	r.Calls.done, r.wakeup = make(chan struct{}), make(chan struct{}, 1)
}

// Start starts the link's goroutine, unless it is running or Stop was called. The caller holds Mu.
//
// The goroutine calls tick with Mu held: at once, after each Wake, and at the time that tick last
// returned. If that time is zero, the link costs no work until the next Wake. The goroutine then
// calls do for each action, without Mu. buf is the previous slice of actions, which tick may reuse.
func Start[A any](r *Runner, tick func(now time.Time, buf []A) (actions []A, next time.Time), do func(A)) {
	if r.started || r.Stopped() {
		return
	}
	r.started = true
	r.running.Go(func() {
		timer := time.NewTimer(0)
		defer timer.Stop()
		var actions []A
		var next time.Time
		for !r.Stopped() {
			r.Mu.Lock()
			actions, next = tick(time.Now(), actions)
			r.Mu.Unlock()
			for _, a := range actions {
				if !r.Stopped() {
					do(a)
				}
			}
			if len(actions) == 0 { // otherwise tick again, because an action may have caused further actions
				r.sleep(timer, next)
			}
		}
	})
}

// sleep waits for Wake or, unless it is zero, for the deadline.
func (r *Runner) sleep(timer *time.Timer, deadline time.Time) {
	if deadline.IsZero() {
		timer.Stop()
	} else {
		timer.Reset(time.Until(deadline))
	}
	select {
	case <-r.wakeup:
	case <-timer.C:
	}
}

// Update calls change with Mu held, and then wakes the goroutine.
func (r *Runner) Update(change func(now time.Time)) {
	r.Mu.Lock()
	change(time.Now())
	r.Mu.Unlock()
	r.Wake()
}

// Wake makes the goroutine call tick soon. It does not block, and may be called with Mu held.
func (r *Runner) Wake() { chans.Wake(r.wakeup) }

// Stop waits for the goroutine and for all Calls to finish, and then calls cleanup without Mu.
// Further calls of Stop only wait for the first call to return.
func (r *Runner) Stop(cleanup func()) {
	r.stopping.Do(func() {
		r.Update(func(time.Time) { r.stopped.Store(true) })
		r.Calls.close()
		r.running.Wait()
		cleanup()
	})
}

// Stopped reports whether Stop was called.
func (r *Runner) Stopped() bool { return r.stopped.Load() }
