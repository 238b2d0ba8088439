// Package repair has the loop with which an engine keeps its objects in the kernel.
package repair

import (
	"context"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/engine/chans"
)

const (
	// Interval is the interval of the passes that find the changes for which the kernel sends no notification.
	Interval = 10 * time.Second
	// settleTime is the time to wait for further notifications after the first one.
	settleTime = 50 * time.Millisecond

	// A failed task is retried after firstPause. The pause doubles with each failure, up to lastPause.
	firstPause = 100 * time.Millisecond
	lastPause  = 5 * time.Second
	// A task may make repairs in repairBurst runs at once, and then in one per lastPause, in case another program keeps reverting the
	// repairs.
	repairBurst = 20
)

// A Loop runs tasks that compare a part of the host with its desired state, and repair the differences. It runs
// them after each notification, and every Interval. Each object has its own fault and retry time.
type Loop struct {
	log  *slog.Logger
	wake chan struct{}

	running sync.Mutex // held while tasks run
	groups  []*group
	watches []func(context.Context, func()) error

	mu      sync.Mutex // guards the fields below, and the objects of the groups
	repairs int
}

// A Task brings a part of the host into its desired state, and describes the changes that it has made.
type Task func(context.Context) ([]string, error)

// group is a changing set of objects of one kind.
type group struct {
	name    string
	tasks   iter.Seq2[string, Task]
	objects map[string]object // only those that have failed or were repaired recently
}

// object is what the Loop remembers about one object.
type object struct {
	err error
	pacer
}

// pacer determines when a task may run next.
type pacer struct {
	next   time.Time
	pause  backoff.Delay // after failures
	earned time.Time     // theoretical arrival time of the generic cell rate algorithm, which limits the rate of repairs
}

// NewLoop returns a Loop without tasks.
func NewLoop(log *slog.Logger) *Loop {
	return &Loop{log: log, wake: make(chan struct{}, 1)}
}

// Add adds a task for a single object. Tasks run in the order of their addition. Add must not be called after Run.
func (l *Loop) Add(name string, ensure Task) {
	l.AddEach(name, func(yield func(string, Task) bool) { yield("", ensure) })
}

// AddEach is like Add for a changing set of objects. In each pass, tasks yields the name and the task of every
// object. An object that keeps failing delays only its own retries, and its fault ends when it is no longer yielded.
func (l *Loop) AddEach(name string, tasks iter.Seq2[string, Task]) {
	l.groups = append(l.groups, &group{name: name, tasks: tasks})
}

// Watch adds a source of notifications, which calls poke until ctx is canceled. It must not be called
// after Run.
func (l *Loop) Watch(watch func(ctx context.Context, poke func()) error) {
	l.watches = append(l.watches, watch)
}

// Poke triggers a pass soon.
func (l *Loop) Poke() { chans.Wake(l.wake) }

// Run reconciles until ctx ends.
func (l *Loop) Run(ctx context.Context) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	for _, watch := range l.watches {
		watchers.Go(func() {
			for ctx.Err() == nil {
				if err := watch(ctx, l.Poke); err != nil {
					l.log.Warn("kernel notifications unavailable, polling", "err", err, "interval", Interval)
					backoff.Sleep(ctx, Interval)
				}
			}
		})
	}
	l.repeat(ctx)
	return nil
}

func (l *Loop) repeat(ctx context.Context) {
	for ctx.Err() == nil {
		next := l.Pass(ctx, time.Now())
		select {
		case <-ctx.Done():
		case <-time.After(time.Until(next)):
		case <-l.wake:
			backoff.Sleep(ctx, settleTime)
			select {
			case <-l.wake:
			default:
			}
		}
	}
}

// Pass runs all tasks that are not paused, and returns the time of the next pass without a notification.
func (l *Loop) Pass(ctx context.Context, now time.Time) (next time.Time) {
	l.running.Lock()
	defer l.running.Unlock()
	next = now.Add(Interval)
	for _, g := range l.groups {
		objects := map[string]object{}
		for name, ensure := range g.tasks {
			if ctx.Err() != nil {
				return next
			}
			o, known := g.objects[name]
			if !known {
				o.pause = backoff.Delay{Min: firstPause, Max: lastPause}
			}
			if !now.Before(o.next) {
				changes, err := ensure(ctx)
				l.report(g.name, name, changes, o.err, err)
				o.settled(now, len(changes) > 0, err)
				o.err = err
			}
			if o.next.After(now) && o.next.Before(next) {
				next = o.next
			}
			if o.err != nil || o.earned.After(now) {
				objects[name] = o
			}
		}
		l.mu.Lock()
		g.objects = objects
		l.mu.Unlock()
	}
	return next
}

// report logs and counts a repair, and logs an error unless the object's previous run had the same error.
func (l *Loop) report(kind, name string, changes []string, previous, err error) {
	if err == nil && len(changes) == 0 {
		return
	}
	what := strings.TrimSpace(kind + " " + name)
	if err != nil && (previous == nil || previous.Error() != err.Error()) {
		l.log.Warn("host state not as configured, retrying", "what", what, "err", err)
	}
	if len(changes) > 0 {
		l.log.Warn("host state repaired", "what", what, "changes", strings.Join(changes, ", "))
		l.mu.Lock()
		defer l.mu.Unlock()
		l.repairs++
	}
}

// settled updates the pacer after a run.
func (p *pacer) settled(now time.Time, repaired bool, err error) {
	if repaired {
		if p.earned.Before(now) {
			p.earned = now
		}
		p.earned = p.earned.Add(lastPause)
		p.next = p.earned.Add(-repairBurst * lastPause)
	}
	if err == nil {
		p.pause.Reset()
		return
	}
	p.next = now.Add(p.pause.Next())
}

// Status returns the number of repairs, and the present differences from the configuration.
func (l *Loop) Status() (repairs int, faults []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range l.groups {
		for _, name := range slices.Sorted(maps.Keys(g.objects)) {
			if err := g.objects[name].err; err != nil {
				faults = append(faults, err.Error())
			}
		}
	}
	return l.repairs, faults
}
