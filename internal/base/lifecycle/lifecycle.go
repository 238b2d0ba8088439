// Package lifecycle finds mistakes in the use of engines: their Run is called twice, or not at all.
package lifecycle

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Grace is how long after its first use an engine may go without Run before that is reported.
const Grace = 5 * time.Second

var (
	// ErrRunBefore is returned by the second call of Run.
	ErrRunBefore = errors.New("Run was called before")
	// ErrNotRun is the reason why an engine does nothing.
	ErrNotRun = errors.New("Run was not called")
)

// Run knows whether the Run of an engine was called. Its zero value is ready. It is safe for concurrent use.
type Run struct {
	called  atomic.Bool
	expects sync.Once
}

// Begin is called by Run, and fails for the second call.
func (r *Run) Begin() error {
	if r.called.Swap(true) {
		return ErrRunBefore
	}
	return nil
}

// Check returns ErrNotRun until Run is called.
func (r *Run) Check() error {
	if r.called.Load() {
		return nil
	}
	return ErrNotRun
}

// Expect is called when the engine is used in a way that needs Run. The first call has report called after Grace if Run was not
// called by then.
func (r *Run) Expect(report func(error)) {
	if r.called.Load() {
		return
	}
	r.expects.Do(func() {
		time.AfterFunc(Grace, func() {
			if err := r.Check(); err != nil {
				report(err)
			}
		})
	})
}
