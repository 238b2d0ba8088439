package quota

import (
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
)

// RateLimiter limits the total rate of events, and limits each origin to 1/RateShare of that rate.
// It is safe for concurrent use.
type RateLimiter struct {
	mu  sync.Mutex
	all ratelimit.Limiter
	of  [NumOrigins]ratelimit.Limiter
}

// NewRateLimiter returns a limiter for a number of events per second, which must be at least RateShare.
func NewRateLimiter(perSecond int) *RateLimiter {
	limiter := func(perSecond int) ratelimit.Limiter {
		return ratelimit.Limiter{Interval: time.Second / time.Duration(perSecond), Burst: perSecond}
	}
	l := &RateLimiter{all: limiter(perSecond)}
	for i := range l.of {
		l.of[i] = limiter(perSecond / RateShare)
	}
	return l
}

// Allow reports whether an origin may cause one more event now.
func (l *RateLimiter) Allow(o Origin, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.of[o].Allow(now) && l.all.Allow(now)
}
