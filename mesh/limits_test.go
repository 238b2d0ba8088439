package mesh

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/meshtest"
)

func TestVectorSurrogate(t *testing.T) {
	var want struct {
		Steps []struct {
			At       float64 `json:"at_s"`
			Message  string
			Relayed  bool
			Remember []string `json:"remembered_after"`
		}
	}
	testvec.Load(t, "surrogate-dedup", nil, &want)
	synctest.Test(t, func(t *testing.T) {
		s, start := newSurrogates(30*time.Second), time.Now()
		for _, w := range want.Steps {
			now := start.Add(time.Duration(w.At * float64(time.Second)))
			require.Equal(t, w.Relayed, s.fresh([]byte("ch"), []byte(w.Message), now), "%+v", w)
			require.Len(t, s.channels["ch"].seen, len(w.Remember))
		}
	})
}

func TestSurrogatesAreBoundedAndExpire(t *testing.T) {
	s, now := newSurrogates(30*time.Second), time.Now()
	for i := range maxSurrogates + 3 {
		s.fresh([]byte(strconv.Itoa(i)), nil, now)
	}
	require.EqualValues(t, 3, s.dropped.Load())
	require.False(t, s.fresh([]byte("0"), nil, now))

	later := now.Add(s.interval)
	s.expire(later)
	require.Empty(t, s.channels)
	require.True(t, s.fresh([]byte("0"), nil, later))
}

// TestLimit: peers join with a limit of 8, in any order: 300 in the long simulations. All
// connect, the graph is connected and shallow, and no peer stays above the limit for long.
func TestLimit(t *testing.T) {
	labtest.Heavy(t)
	const limit = 8
	peers, crowd := 90, 180
	if soaking() {
		peers, crowd = 300, 300
	}
	for _, tt := range []struct {
		name  string
		peers int
		pause time.Duration // between two that join
		via   func(s *simulation, i int) int
	}{
		{"all at once through the first", crowd, 0, func(*simulation, int) int { return 1 }},
		{"all at once through any", peers, 0, func(s *simulation, i int) int { return 1 + s.random.IntN(i-1) }},
		{"all at once through the one before", peers, 0, func(_ *simulation, i int) int { return i - 1 }},
		{"one after the other through the one before", peers, 300 * time.Millisecond, func(_ *simulation, i int) int { return i - 1 }},
		{"slowly through the first", peers, 7 * time.Second, func(*simulation, int) int { return 1 }},
	} {
		if underRace {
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
		for loop.Sleep(ctx, often) {
			s.mu.Lock()
			rs := slices.Clone(s.rs)
			s.mu.Unlock()
			for _, r := range rs {
				if len(r.view.Load().neighbours) <= limit {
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
	labtest.Heavy(t)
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
