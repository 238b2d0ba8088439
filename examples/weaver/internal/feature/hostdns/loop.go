package hostdns

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// sweepInterval is the time between passes without a notification. systemd-resolved announces changed
	// servers, but not changed domains or other settings, and nothing announces a changed resolv.conf.
	sweepInterval = 30 * time.Second
	// minPause is the shortest time between two passes. It limits the cost of a burst of notifications, and
	// of another program that keeps overwriting our settings.
	minPause = 100 * time.Millisecond
	// settleTime is how long passes must fail before the failure is reported. It is normal for a pass to fail
	// while the host gets its address, or while systemd-resolved restarts.
	settleTime = time.Second
	// passTimeout limits a pass, and stopTimeout limits the delay that a hung systemd-resolved adds to the
	// daemon's shutdown.
	passTimeout = 10 * time.Second
	stopTimeout = 3 * time.Second
)

// A loop decides when to reconcile, and holds the resulting problem.
type loop struct {
	log     *slog.Logger
	woken   chan struct{}
	current atomic.Pointer[problem.Problem]
}

func newLoop(log *slog.Logger) *loop { return &loop{log: log, woken: make(chan struct{}, 1)} }

// wake triggers a pass. It does not block, and may be called from any goroutine.
func (l *loop) wake() { chans.Wake(l.woken) }

// problems implements [node.Hooks.Problems].
func (l *loop) problems() []problem.Problem {
	if p := l.current.Load(); p != nil {
		return []problem.Problem{*p}
	}
	return nil
}

// run calls pass at once, after each wake, and periodically, until ctx is canceled. It retries a pass that
// returns a problem with increasing delays.
func (l *loop) run(ctx context.Context, pass func(context.Context) *problem.Problem) {
	retry := backoff.Delay{Min: minPause, Max: sweepInterval}
	var failingSince time.Time
	for {
		began, wait := time.Now(), sweepInterval
		p := pass(ctx)
		if ctx.Err() != nil {
			return
		}
		if p == nil {
			failingSince = time.Time{}
			retry.Reset()
		} else if wait = retry.Next(); failingSince.IsZero() {
			failingSince = began
		}
		if p == nil || time.Since(failingSince) >= settleTime {
			l.report(p)
		}
		next := time.After(wait)
		if backoff.Sleep(ctx, minPause) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-next:
		case <-l.woken:
			// systemd-resolved may learn of the same change later than we do, so retry quickly again.
			retry.Reset()
		}
	}
}

// report replaces the current problem, and logs the change.
func (l *loop) report(p *problem.Problem) {
	switch old := l.current.Swap(p); {
	case p != nil && (old == nil || *old != *p):
		l.log.Warn("host DNS is not working", "err", p.Text, "remedy", p.Remedy)
	case p == nil && old != nil:
		l.log.Info("host DNS is working")
	}
}
