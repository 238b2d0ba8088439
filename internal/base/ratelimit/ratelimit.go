// Package ratelimit provides a token bucket for state machines, which have no clock of their own,
// and a limit on password guessing that is built from such buckets.
//
// The bucket is so small that x/time/rate would add a requirement to every importer for little gain.
package ratelimit

import "time"

// Limiter is a token bucket that is told the time. It allows Burst events at once, and one more each Interval. It starts full.
// It is plain data, and not safe for concurrent use.
type Limiter struct {
	Interval time.Duration
	Burst    int

	full time.Time // when the bucket will be full again
}

// Allow takes a token, and returns false if there is none.
func (l *Limiter) Allow(now time.Time) bool {
	if l.full.Before(now) {
		l.full = now
	}
	next := l.full.Add(l.Interval)
	if next.Sub(now) > time.Duration(l.Burst)*l.Interval {
		return false
	}
	l.full = next
	return true
}

// Refund returns a token that Allow has taken.
func (l *Limiter) Refund() { l.full = l.full.Add(-l.Interval) }

// Full reports whether the bucket has all its tokens, like a new one.
func (l *Limiter) Full(now time.Time) bool { return !l.full.After(now) }

// Next returns when there is a token, now if there is one already.
func (l *Limiter) Next(now time.Time) time.Time {
	if next := l.full.Add(-time.Duration(l.Burst-1) * l.Interval); next.After(now) {
		return next
	}
	return now
}
