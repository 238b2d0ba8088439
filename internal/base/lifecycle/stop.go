package lifecycle

import (
	"context"
	"sync"
)

// A Stopper lets the Close method of an engine end its Run. Its zero value is ready. It is safe for
// concurrent use.
type Stopper struct {
	running sync.WaitGroup

	mu      sync.Mutex
	stopped bool
	cancel  context.CancelFunc // nil before Run
}

// Run calls run with a context that Stop cancels, or does nothing if Stop came first. It may be called
// only once.
func (s *Stopper) Run(ctx context.Context, run func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	s.mu.Lock()
	if s.stopped {
		s.mu.Unlock()
		return
	}
	s.cancel = cancel
	s.running.Add(1)
	s.mu.Unlock()

	defer s.running.Done()
	run(ctx)
}

// Stop ends Run and waits for it.
func (s *Stopper) Stop() {
	s.mu.Lock()
	s.stopped = true
	if s.cancel != nil {
		s.cancel()
	}
	s.mu.Unlock()

	s.running.Wait()
}
