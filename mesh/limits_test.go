package mesh

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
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
	load(t, "accept-token-bucket", nil, &want)
	for _, w := range want.Cases {
		start := time.Unix(1e6, 0).Add(time.Duration(w.Start))
		b := newBucket(start, bucketInterval)
		for i, c := range w.Calls {
			got := b.take(start.Add(time.Duration(c.Called) * time.Millisecond))
			require.InDelta(t, c.Blocked, got.Milliseconds(), 1, "%s, call %d", w.Case, i)
		}
	}
}

// TestBucketClock: the times of a bucket have the monotonic clock. Otherwise a wall clock that is set back by an hour would stop the
// accept loop for an hour.
func TestBucketClock(t *testing.T) {
	b := newBucket(time.Now(), bucketInterval)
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
				s.settle(flood)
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
		require.Equal(t, maxSourceSetUps, s.watched[sourceOf(flood)].setUps)
		for range 2 * maxWatched {
			other = other.Next()
			require.True(t, s.admit(other, time.Now()))
			s.settle(other)
		}
		require.LessOrEqual(t, len(s.watched), maxWatched)
		time.Sleep(time.Minute)
		require.True(t, s.admit(netip.MustParseAddr("198.51.100.1"), time.Now()))
		require.Len(t, s.watched, 3, "only those with introductions, and the new one")
	})
}

func TestVectorSurrogate(t *testing.T) {
	var want struct {
		Steps []struct {
			At       float64 `json:"at_s"`
			Message  string
			Relayed  bool
			Remember []string `json:"remembered_after"`
		}
	}
	load(t, "surrogate-dedup", nil, &want)
	synctest.Test(t, func(t *testing.T) {
		s, start := newSurrogates(30*time.Second), time.Now()
		for _, w := range want.Steps {
			now := start.Add(time.Duration(w.At * float64(time.Second)))
			require.Equal(t, w.Relayed, s.fresh([]byte("ch"), []byte(w.Message), now), "%+v", w)
			require.Len(t, s.channels["ch"].seen, len(w.Remember))
		}
	})
}

// TestLimit: peers join with a limit of 8, in any order: 300 in the long simulations, and where they all begin with the first. All
// connect, the graph is connected and shallow, and no peer stays above the limit for long.
func TestLimit(t *testing.T) {
	const limit = 8
	peers := 120
	if soaking() {
		peers = 300
	}
	for _, tt := range []struct {
		name  string
		peers int
		pause time.Duration // between two that join
		via   func(s *simulation, i int) int
	}{
		{"all at once through the first", 300, 0, func(*simulation, int) int { return 1 }},
		{"all at once through any", peers, 0, func(s *simulation, i int) int { return 1 + s.random.IntN(i-1) }},
		{"one after the other through the one before", peers, 300 * time.Millisecond, func(_ *simulation, i int) int { return i - 1 }},
		{"slowly through the first", peers, 7 * time.Second, func(*simulation, int) int { return 1 }},
	} {
		if testing.Short() || underRace {
			tt.peers /= 3
		}
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t)
				s.random = rand.New(rand.NewPCG(1, 1))
				s.configure = func(i int, c *Config) {
					c.ConnLimit, c.Targets = limit, nil
					if i > 1 {
						c.Targets = []string{host(tt.via(s, i)).String()}
					}
				}
				above := s.watchLimit(limit)
				for i := 1; i <= tt.peers; i++ {
					s.start(i)
					time.Sleep(tt.pause)
				}
				s.agree(2 * time.Minute)
				time.Sleep(30 * time.Second) // settled: it may add links that make it shallow
				s.agree(20 * time.Second)
				most, diameter := s.shape()
				t.Logf("%d peers: at most %d links, diameter %d", tt.peers, most, diameter)
				require.LessOrEqual(t, most, limit)
				if diameter > 7 {
					t.Errorf("diameter")
				}
				s.start(tt.peers + 1)
				s.agree(20 * time.Second)
				require.Less(t, above(), 20*time.Second) // accepting 300 takes one 14 s
				s.stop()
			})
		})
	}
}

// watchLimit looks at all peers, often. The function it returns ends that, and says for how long one was above the limit
// at a stretch.
func (s *simulation) watchLimit(limit int) (end func() time.Duration) {
	const often = 250 * time.Millisecond
	ctx, cancel := context.WithCancel(s.t.Context())
	result := make(chan time.Duration, 1)
	go func() {
		since, longest := map[*running]time.Duration{}, time.Duration(0)
		for sleep(ctx, often) {
			s.mu.Lock()
			rs := slices.Clone(s.rs)
			s.mu.Unlock()
			for _, r := range rs {
				if len(r.view.Load().links) <= limit {
					delete(since, r)
					continue
				}
				since[r] += often
				longest = max(longest, since[r])
			}
		}
		result <- longest
	}()
	return func() time.Duration {
		cancel()
		return <-result
	}
}

// TestDifferentLimits: half of the peers may connect to all, and the others have no room for that. They must not take turns for ever.
func TestDifferentLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		var rs []*running
		for i := 1; i <= 20; i++ {
			c := inMemory(n, i, max(1, i/2))
			c.ConnLimit = 6 + i%2*100
			rs = append(rs, start(t, c))
		}
		ended := func() (n uint64) {
			for _, r := range rs {
				n += r.Status().Terminations
			}
			return n
		}
		time.Sleep(2 * time.Minute)
		before := ended()
		time.Sleep(10 * time.Minute)
		require.LessOrEqual(t, ended()-before, uint64(10))
	})
}

// TestOutboxKeepsNothing: an idle link does not hold the data that it has sent, such as the full state of a channel.
func TestOutboxKeepsNothing(t *testing.T) {
	var o outbox
	sent := func() weak.Pointer[lane] {
		l := &lane{}
		o.pushLane(l, [][]byte{make([]byte, 1<<20)})
		w, ok := o.next()
		require.True(t, ok)
		require.Same(t, l, w.lane)
		return weak.Make(l)
	}()
	runtime.GC()
	require.Nil(t, sent.Value())
	runtime.KeepAlive(&o)
}
