// Package repair has the loop with which an engine keeps its objects in the kernel.
package repair

import (
	"context"
	"log/slog"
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
// them after each notification, and every Interval. Each task has its own fault and retry time.
type Loop struct {
	log  *slog.Logger
	wake chan struct{}

	running sync.Mutex // held while tasks run
	tasks   []*task
	watches []func(context.Context, func()) error

	mu      sync.Mutex // guards the fields below, and err of the tasks
	repairs int
}

// A Task brings a part of the host into its desired state, and describes the changes that it has made.
type Task func(context.Context) ([]string, error)

// task maintains one part of the host's configuration.
type task struct {
	name   string
	ensure Task
	err    error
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

// Add adds a task. Tasks run in this order. It must not be called after Run.
func (l *Loop) Add(name string, ensure Task) {
	l.tasks = append(l.tasks, &task{name: name, ensure: ensure, pacer: pacer{pause: backoff.Delay{Min: firstPause, Max: lastPause}}})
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
	for _, t := range l.tasks {
		if ctx.Err() != nil {
			break
		}
		if !now.Before(t.next) {
			l.run(ctx, t, now)
		}
		if t.next.After(now) && t.next.Before(next) {
			next = t.next
		}
	}
	return next
}

// run runs a task. It logs repairs and new errors.
func (l *Loop) run(ctx context.Context, t *task, now time.Time) {
	changes, err := t.ensure(ctx)
	t.settled(now, len(changes) > 0, err)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil && (t.err == nil || t.err.Error() != err.Error()) {
		l.log.Warn("host state not as configured, retrying", "what", t.name, "err", err)
	}
	if len(changes) > 0 {
		l.repairs++
		l.log.Warn("host state repaired", "what", t.name, "changes", strings.Join(changes, ", "))
	}
	t.err = err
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
	for _, t := range l.tasks {
		if t.err != nil {
			faults = append(faults, t.err.Error())
		}
	}
	return l.repairs, faults
}
