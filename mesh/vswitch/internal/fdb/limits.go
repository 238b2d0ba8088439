package fdb

import (
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// learnBurst is how many new source addresses a peer may introduce at once. It covers a host with
	// a full bridge (1,023 ports) several times over.
	learnBurst = 4096
	// learnInterval limits the sustained rate to 100 addresses per second. A Linux bridge ages entries
	// after 300 seconds, so a flooding peer adds about 30,000 entries to the bridges of other hosts.
	learnInterval = 10 * time.Millisecond
	// maxLearnBuckets bounds the memory if a neighbour invents peer names.
	maxLearnBuckets = 4096
)

// learnLimits has a token bucket for each peer that recently introduced source addresses. The zero
// value is ready to use. It is safe for concurrent use.
type learnLimits struct {
	mu      sync.Mutex
	buckets map[peer.Name]*learnBucket
}

type learnBucket struct {
	ratelimit.Limiter
	used time.Time
}

func (l *learnLimits) allow(now time.Time, at peer.Name) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.buckets == nil {
		l.buckets = map[peer.Name]*learnBucket{}
	}
	if l.buckets[at] == nil && len(l.buckets) >= maxLearnBuckets {
		at = 0 // all further peers share a bucket
	}
	b := l.buckets[at]
	if b == nil {
		b = &learnBucket{Limiter: ratelimit.Limiter{Interval: learnInterval, Burst: learnBurst}}
		l.buckets[at] = b
	}
	b.used = now
	return b.Allow(now)
}

// expire removes the buckets that have refilled.
func (l *learnLimits) expire(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.buckets, func(_ peer.Name, b *learnBucket) bool { return now.Sub(b.used) > learnBurst*learnInterval })
}
