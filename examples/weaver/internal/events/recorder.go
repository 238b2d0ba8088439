package events

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// Kept is the number of events that a [Recorder] keeps.
	Kept = 1000

	idleInterval      = 10 * time.Second
	watchedInterval   = time.Second
	settleTime        = 100 * time.Millisecond // after Poke, if something watches; otherwise watchedInterval
	hostsPerStep      = 33                     // a look costs more in a larger cluster, so it becomes rarer while nothing watches
	containersPerStep = 200                    // likewise on a fuller host
	maxPerChange      = 100                    // events, so that a large change does not push out all others
)

// Recorder keeps the most recent events. It checks for changes every ten seconds, every second
// while a call to Watch is active, and shortly after Poke. It is safe for concurrent use.
type Recorder struct {
	state    func() State
	wake     chan struct{}
	watchers atomic.Int32

	looking sync.Mutex        // guards the two fields below
	before  *State            // of the last look; nil before the first
	names   map[string]string // the addresses of all DNS names at the last look

	mu     sync.Mutex // guards the fields below
	events []Event    // the last ones
	next   uint64     // ID of the next event
	added  chan struct{}
}

// NewRecorder returns a Recorder. The state function returns a snapshot of the daemon, whose maps
// must not be modified afterwards.
func NewRecorder(state func() State) *Recorder {
	first := uint64(time.Now().UnixMilli()) // clients that stay connected over a restart skip lower IDs than the last
	return &Recorder{state: state, wake: make(chan struct{}, 1), names: map[string]string{}, next: first, added: make(chan struct{})}
}

// Poke makes the recorder look for changes soon. It does not block.
func (r *Recorder) Poke() { chans.Wake(r.wake) }

// Run checks for changes until ctx is canceled.
func (r *Recorder) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		r.Look()
		interval, settle := r.intervals()
		select {
		case <-ctx.Done():
		case <-time.After(backoff.UntilTick(interval)):
		case <-r.wake:
			_ = backoff.Sleep(ctx, settle)
		}
	}
	return nil
}

// Look checks for changes immediately. The first call only takes the initial snapshot and produces
// no events.
func (r *Recorder) Look() {
	r.looking.Lock()
	defer r.looking.Unlock()
	now := r.state()
	previous, current := r.updateNames(now.Names)

	if r.before != nil {
		r.before.Names, now.Names = previous, current
		list := compare(*r.before, now)
		r.Add(list[:min(len(list), maxPerChange)]...)
	}
	now.Names = nil
	r.before = &now
}

// updateNames applies State.Names to the list of all names. It returns the previous and the current addresses of the
// names that may have changed.
func (r *Recorder) updateNames(changed map[string]string) (previous, current map[string]string) {
	previous, current = map[string]string{}, map[string]string{}
	for name, addrs := range changed {
		if was, known := r.names[name]; known {
			previous[name] = was
		}

		if addrs == "" {
			delete(r.names, name)
			continue
		}
		r.names[name] = addrs
		current[name] = addrs
	}
	return previous, current
}

// intervals returns the time until the next look for changes, and the time after Poke.
func (r *Recorder) intervals() (interval, settle time.Duration) {
	if r.watchers.Load() > 0 {
		return watchedInterval, settleTime
	}
	r.looking.Lock()
	defer r.looking.Unlock()
	scale := time.Duration(1 + len(r.before.Hosts)/hostsPerStep)
	return (scale + time.Duration(len(r.before.Containers)/containersPerStep)) * idleInterval, scale * watchedInterval
}

// Add adds events, and sets their IDs and times.
func (r *Recorder) Add(list ...Event) {
	if len(list) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, e := range list {
		e.ID, e.Time = r.next, time.Now()
		r.next++
		r.events = append(r.events, e)
	}
	if surplus := len(r.events) - Kept; surplus > 0 {
		r.events = append([]Event(nil), r.events[surplus:]...)
	}
	close(r.added)
	r.added = make(chan struct{})
}

// After returns the events whose ID is greater than id, oldest first, and a channel that is closed
// when more events are added.
func (r *Recorder) After(id uint64) (list []Event, more <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, e := range r.events {
		if e.ID > id {
			return append(list, r.events[i:]...), r.added
		}
	}
	return nil, r.added
}

// Last returns the ID of the most recent event. All future events have a greater ID, even if no
// event has been recorded yet.
func (r *Recorder) Last() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.next - 1
}

// Watch calls f with the events whose ID is greater than id, and then with new events, until ctx is
// canceled or f returns an error. If f falls more than [Kept] events behind, it misses the oldest.
func (r *Recorder) Watch(ctx context.Context, id uint64, f func([]Event) error) error {
	r.watchers.Add(1)
	defer r.watchers.Add(-1)
	r.Poke() // the last look may be ten seconds ago
	for {
		list, more := r.After(id)
		if len(list) > 0 {
			if err := f(list); err != nil {
				return err
			}
			id = list[len(list)-1].ID
			continue
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-more:
		}
	}
}
