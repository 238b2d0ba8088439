package attach

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
)

// A failed job is retried after firstRetry. The delay doubles with each failure, up to lastRetry.
const (
	firstRetry = 100 * time.Millisecond
	lastRetry  = 5 * time.Second
)

// A job verifies and repairs one attachment, and describes the repairs that it has made.
type job func(context.Context) (repairs []string, err error)

// errLater is the error of a job that must run again soon, for example because a request has locked its
// attachment. It is not reported as a fault.
var errLater = errors.New("try again later")

// jobs runs the job of each attachment in its own goroutine, with its own fault and retry time. A job that fails
// or hangs therefore does not delay other jobs, or the host's repair loop. It is safe for concurrent use.
type jobs struct {
	wake func() // makes the host's repair loop collect the results

	mu      sync.Mutex
	byID    map[string]*jobState
	failed  map[string]error // the faults by ID
	repairs []string         // not collected yet
	stopped bool
	running sync.WaitGroup
}

type jobState struct {
	id    string
	run   job
	busy  bool        // a goroutine is running the job
	again bool        // the job was started while it was busy
	retry *time.Timer // not nil while the job waits after a failure
	pause backoff.Delay
}

// start runs the job of an attachment, unless the previous job is waiting for its retry.
func (j *jobs) start(ctx context.Context, id string, run job) {
	j.mu.Lock()
	defer j.mu.Unlock()
	s := j.byID[id]
	if s == nil {
		s = &jobState{id: id, pause: backoff.Delay{Min: firstRetry, Max: lastRetry}}
		j.byID[id] = s
	}

	s.run = run
	if s.retry == nil {
		j.launch(ctx, s)
	}
}

// drop ends the retries and the fault of a job.
func (j *jobs) drop(id string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if s := j.byID[id]; s != nil {
		s.run = nil
		j.record(s, nil, nil)
	}
}

// takeRepairs returns the repairs that jobs have made since the last call.
func (j *jobs) takeRepairs() (repairs []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	repairs, j.repairs = j.repairs, nil
	return repairs
}

// launch starts a job, or marks it to run again if it is already running. The caller must hold j.mu.
func (j *jobs) launch(ctx context.Context, s *jobState) {
	run := s.run
	s.again = s.busy
	if s.busy || run == nil || j.stopped || ctx.Err() != nil {
		return
	}
	s.busy = true
	j.running.Go(func() {
		repairs, err := run(ctx)
		j.mu.Lock()
		defer j.mu.Unlock()
		s.busy = false
		j.record(s, repairs, err)
		if err != nil {
			s.retry = time.AfterFunc(s.pause.Next(), func() {
				j.mu.Lock()
				defer j.mu.Unlock()
				s.retry = nil
				j.launch(ctx, s)
			})
			return
		}

		s.pause.Reset()
		if s.again {
			j.launch(ctx, s)
		}
	})
}

// record stores the results of a run. The caller must hold j.mu.
func (j *jobs) record(s *jobState, repairs []string, err error) {
	if err == errLater || s.run == nil {
		err = nil
	}
	// A fault whose text changes in every run must not keep the repair loop busy.
	if len(repairs) > 0 || (err == nil) != (j.failed[s.id] == nil) {
		j.wake()
	}
	j.repairs = append(j.repairs, repairs...)

	delete(j.failed, s.id)
	if err != nil {
		j.failed[s.id] = err
	}
	if s.run == nil && !s.busy { // a busy job keeps its entry, so that it never runs twice at once
		delete(j.byID, s.id)
	}
}

// faults returns the errors of the jobs that are failing, in the order of their IDs.
func (j *jobs) faults() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	var errs []error
	for _, id := range slices.Sorted(maps.Keys(j.failed)) {
		errs = append(errs, j.failed[id])
	}
	return errors.Join(errs...)
}

// stop waits for the running jobs, whose context must have been canceled, and starts no more.
func (j *jobs) stop() {
	j.mu.Lock()
	j.stopped = true
	j.mu.Unlock()
	j.running.Wait()
}
