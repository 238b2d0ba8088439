// Package repair has the loop with which an engine keeps its objects in the kernel.
package repair

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// Interval is the interval of the sweeps, which find the changes for which the kernel sends no notification.
	Interval = 10 * time.Second
	// sweepBudget is the number of objects of a group that one sweep covers. Larger groups take several sweeps.
	sweepBudget = 128
	// settleTime is the time to wait for further notifications after the first one.
	settleTime = 50 * time.Millisecond

	// A failed task is retried after firstPause. The pause doubles with each failure, up to lastPause.
	firstPause = 100 * time.Millisecond
	lastPause  = 5 * time.Second
	// A task may make repairs in repairBurst runs at once, and then in one per lastPause, in case another program keeps reverting the
	// repairs.
	repairBurst = 20
)

// A Loop runs tasks that compare a part of the host with its desired state, and repair the differences. Each object
// has its own fault and retry time.
//
// A pass runs the tasks for the marked objects, so its cost does not depend on the size of a [Group]. Poke marks all
// objects that are not in a group. The first pass runs all tasks. After that, a sweep runs every Interval. It covers
// the single objects, and a limited number of the objects in each group, in turn.
type Loop struct {
	// Prompt starts a pass without waiting for further notifications, because they arrive in batches already.
	// It must be set before Run.
	Prompt bool
	// Collect, if not nil, is called before each pass of Run, and may mark objects. It must be set before Run.
	Collect func()

	log   *slog.Logger
	wake  chan struct{}
	poked atomic.Bool

	running sync.Mutex // held while tasks run
	groups  []*Group
	swept   time.Time
	watches []func(context.Context, func()) error

	mu      sync.Mutex // guards the fields below, and the marks and objects of the groups
	repairs int
}

// A Task brings a part of the host into its desired state, and describes the changes that it has made.
type Task func(context.Context) ([]string, error)

// A Group is a changing set of objects of one kind. Its methods are safe for concurrent use.
type Group struct {
	loop  *Loop
	name  string
	names func() []string
	task  func(name string) Task

	sweptTo string // the last name that a sweep has covered; only the running pass uses it

	marked  map[string]bool
	all     bool              // all objects are marked
	objects map[string]object // only those that have failed or were repaired recently
}

// object is what the Loop remembers about one object.
type object struct {
	err      error
	deferred bool // it was marked during its pause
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
//
// The result is a Group whose only object has an empty name.
func (l *Loop) Add(name string, ensure Task) *Group {
	return l.AddGroup(name, nil, func(string) Task { return ensure })
}

// AddGroup is like Add for a changing set of objects. names lists the objects for a sweep. task returns the task for
// an object, or nil if there is no such object, which also ends its fault. Only the running pass calls these functions.
func (l *Loop) AddGroup(name string, names func() []string, task func(name string) Task) *Group {
	g := &Group{loop: l, name: name, names: names, task: task, all: true, marked: map[string]bool{}, objects: map[string]object{}}
	l.groups = append(l.groups, g)
	return g
}

// Mark makes the next pass run the task for an object. It does not trigger that pass; see [Loop.Wake].
func (g *Group) Mark(name string) {
	g.loop.mu.Lock()
	defer g.loop.mu.Unlock()
	g.marked[name] = true
}

// MarkAll is like Mark for all objects.
func (g *Group) MarkAll() {
	g.loop.mu.Lock()
	defer g.loop.mu.Unlock()
	g.all = true
}

// due returns the names of the objects for a pass, and clears the marks.
func (g *Group) due(sweep, poked bool) []string {
	g.loop.mu.Lock()
	due, all := g.marked, g.all || (sweep || poked) && g.names == nil
	g.marked, g.all = map[string]bool{}, false
	for name, o := range g.objects {
		if o.err != nil || o.deferred || all || sweep {
			due[name] = true
		}
	}
	g.loop.mu.Unlock()
	if all && g.names == nil {
		due[""] = true
	} else if all {
		for _, name := range g.names() {
			due[name] = true
		}
	} else if sweep {
		for _, name := range g.nextInTurn() {
			due[name] = true
		}
	}
	return slices.Sorted(maps.Keys(due))
}

// nextInTurn returns the names for a sweep.
func (g *Group) nextInTurn() []string {
	names := slices.Sorted(slices.Values(g.names()))
	if len(names) <= sweepBudget {
		return names
	}
	next, found := slices.BinarySearch(names, g.sweptTo)
	if found {
		next++
	}
	names = slices.Concat(names[next:], names[:next])[:sweepBudget]
	g.sweptTo = names[sweepBudget-1]
	return names
}

// Watch adds a source of notifications, which calls poke until ctx is canceled. It must not be called
// after Run.
func (l *Loop) Watch(watch func(ctx context.Context, poke func()) error) {
	l.watches = append(l.watches, watch)
}

// Wake triggers a pass for the marked objects soon.
func (l *Loop) Wake() { chans.Wake(l.wake) }

// MarkSingles makes the next pass run all tasks for single objects.
func (l *Loop) MarkSingles() { l.poked.Store(true) }

// Poke calls MarkSingles and Wake.
func (l *Loop) Poke() {
	l.MarkSingles()
	l.Wake()
}

// Run reconciles until ctx ends.
func (l *Loop) Run(ctx context.Context) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	for _, watch := range l.watches {
		watchers.Go(func() {
			for ctx.Err() == nil {
				err := watch(ctx, l.Poke)
				if err == nil {
					continue
				}

				// A kernel that lacks a subsystem has no objects in it either, so nothing is missed.
				level := slog.LevelWarn
				if errors.Is(err, errors.ErrUnsupported) {
					level = slog.LevelDebug
				}
				l.log.Log(ctx, level, "kernel notifications unavailable, polling", "err", err, "interval", Interval)
				backoff.Sleep(ctx, Interval)
			}
		})
	}
	l.repeat(ctx)
	return nil
}

func (l *Loop) repeat(ctx context.Context) {
	for ctx.Err() == nil {
		if l.Collect != nil {
			l.Collect()
		}
		next := l.pass(ctx, time.Now(), l.poked.Swap(false))
		select {
		case <-ctx.Done():
		case <-time.After(time.Until(next)):
		case <-l.wake:
			if !l.Prompt {
				backoff.Sleep(ctx, settleTime)
			}
			select {
			case <-l.wake:
			default:
			}
		}
	}
}

// Pass runs the pass that follows a Poke, and returns the time of the next pass without a notification.
func (l *Loop) Pass(ctx context.Context, now time.Time) (next time.Time) {
	return l.pass(ctx, now, true)
}

func (l *Loop) pass(ctx context.Context, now time.Time, poked bool) (next time.Time) {
	l.running.Lock()
	defer l.running.Unlock()
	sweep := now.Sub(l.swept) >= Interval
	if sweep {
		l.swept = now
	}
	next = l.swept.Add(Interval)
	for _, g := range l.groups {
		for _, name := range g.due(sweep, poked) {
			if ctx.Err() != nil {
				return next
			}
			o := g.visit(ctx, name, now)
			if o.next.After(now) && o.next.Before(next) {
				next = o.next
			}
			l.mu.Lock()
			if delete(g.objects, name); o.err != nil || o.earned.After(now) {
				g.objects[name] = o
			}
			l.mu.Unlock()
		}
	}
	return next
}

// visit runs the task for an object unless the object is paused, and returns the object's new state.
func (g *Group) visit(ctx context.Context, name string, now time.Time) object {
	ensure := g.task(name)
	if ensure == nil {
		return object{}
	}
	o, known := g.objects[name] // only the running pass writes the map
	if !known {
		o.pause = backoff.Delay{Min: firstPause, Max: lastPause}
	}
	if o.deferred = now.Before(o.next); !o.deferred {
		changes, err := ensure(ctx)
		g.loop.report(g.name, name, changes, o.err, err)
		o.settled(now, len(changes) > 0, err)
		o.err = err
	}
	return o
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
