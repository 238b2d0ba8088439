// Package backoff computes the delays between the attempts of an operation that keeps failing.
//
// It is so small that a library would add a requirement to every importer for little gain.
package backoff

import (
	"context"
	"time"
)

// Delay is a delay that starts at Min and doubles after each failure, up to Max. It has no clock, so state
// machines can use it too. It is not safe for concurrent use.
type Delay struct {
	Min, Max time.Duration

	last time.Duration
}

// Next records a failure, and returns how long to wait before the next attempt.
func (d *Delay) Next() time.Duration {
	d.last = min(max(2*d.last, d.Min), d.Max)
	return d.last
}

// Reset records a success, so that the next delay is Min again.
func (d *Delay) Reset() { d.last = 0 }

// Sleep waits for the given time. It returns ctx's error if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
