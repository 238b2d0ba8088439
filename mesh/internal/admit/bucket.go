package admit

import "time"

const (
	bucketCapacity = 20
	// AcceptInterval is the sustained time between two accepted connections.
	AcceptInterval = 50 * time.Millisecond
)

// bucket is the token bucket of section 7.8 of docs/protocol/weavenet-mesh.md. It allows a burst of
// bucketCapacity connections, and then one connection per interval. It follows Weave Net's test
// vector, which a library's bucket need not do.
type bucket struct {
	interval time.Duration
	next     time.Time // when the next token is available
}

func newBucket(now time.Time, interval time.Duration) bucket {
	b := bucket{interval: interval}
	b.next = b.oldest(now)
	return b
}

// oldest returns the time at which the oldest token of a full bucket became available.
func (b *bucket) oldest(now time.Time) time.Time {
	at := now.Add(-bucketCapacity * b.interval)
	return at.Add(-at.Sub(at.Truncate(b.interval))) // Truncate alone drops the reading of the monotonic clock
}

// full reports whether all tokens are available.
func (b *bucket) full(now time.Time) bool { return !b.next.After(b.oldest(now)) }

// take uses a token, and returns how long to wait for it.
func (b *bucket) take(now time.Time) time.Duration {
	wait := max(0, b.next.Sub(now))
	if first := b.oldest(now.Add(wait)); b.next.Before(first) {
		b.next = first
	}
	b.next = b.next.Add(b.interval)
	return wait
}
