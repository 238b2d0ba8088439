package admit

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/testvec"
)

func TestVectorBucket(t *testing.T) {
	var want struct {
		Cases []struct {
			Calls []struct {
				Blocked int64 `json:"blocked_ms"`
				Called  int64 `json:"called_at_ms"`
			}
			Case  string
			Start int64 `json:"start_ns_past_grid"`
		}
	}
	testvec.Load(t, "accept-token-bucket", nil, &want)
	for _, w := range want.Cases {
		start := time.Unix(1e6, 0).Add(time.Duration(w.Start))
		b := newBucket(start, AcceptInterval)
		for i, c := range w.Calls {
			got := b.take(start.Add(time.Duration(c.Called) * time.Millisecond))
			require.InDelta(t, c.Blocked, got.Milliseconds(), 1, "%s, call %d", w.Case, i)
		}
	}
}

// TestBucketClock: the times of a bucket have the monotonic clock. Otherwise a wall clock that is set back by an hour would stop the
// accept loop for an hour.
func TestBucketClock(t *testing.T) {
	b := newBucket(time.Now(), AcceptInterval)
	require.Contains(t, b.next.String(), " m=")
	b.take(time.Now())
	require.Contains(t, b.next.String(), " m=")
}

// TestSources: a source that floods gets half of the accepted connections and a part of the handshakes; the rest is for
// others.
func TestSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, flood, other := newSources(), netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("192.0.2.1")
		got, start := 0, time.Now()
		for time.Since(start) < 10*time.Second {
			if s.admit(flood, time.Now()) {
				got++
				s.release(flood)
			}
			flood = flood.Next() // in the same network
			time.Sleep(time.Millisecond)
		}
		require.InDelta(t, bucketCapacity+int(10*time.Second/sourceInterval), got, 2)
		require.True(t, s.admit(other, time.Now()))
		for time.Since(start) < time.Minute { // these stay half introduced
			s.admit(flood, time.Now())
			time.Sleep(sourceInterval)
		}
		require.Equal(t, MaxSourceHandshakes, s.watched[sourceOf(flood)].handshakes)
		for range 2 * maxWatched {
			other = other.Next()
			require.True(t, s.admit(other, time.Now()))
			s.release(other)
		}
		require.LessOrEqual(t, len(s.watched), maxWatched)
		time.Sleep(time.Minute)
		require.True(t, s.admit(netip.MustParseAddr("198.51.100.1"), time.Now()))
		require.Len(t, s.watched, 3, "only those with introductions, and the new one")
	})
}

func TestRefusalsAreBounded(t *testing.T) {
	r, now, remote := Refusals{}, time.Unix(1000, 0), netip.MustParseAddr("10.0.0.1")
	for range 2 * maxRefusals {
		r.Due(remote, now)
		remote = remote.Next()
	}
	require.Len(t, r, maxRefusals)
	require.True(t, r.Due(remote, now.Add(RefusalInterval)))
	require.Len(t, r, 1)
}
