package mesh

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// settledMesh starts peers, and waits until their connections have stopped changing. configure may be nil.
func settledMesh(t *testing.T, peers int, configure func(int, *Config)) *simulation {
	s := newSimulation(t)
	s.configure = configure
	for i := range peers {
		s.start(i + 1)
	}

	time.Sleep(20 * time.Second)
	s.agree(time.Minute)
	return s
}

// sentBytes returns the traffic of all open connections.
func (s *simulation) sentBytes() (total uint64) {
	for _, r := range s.rs {
		for _, n := range r.view.Load().neighbours {
			sent, _, _ := n.Stats()
			total += sent
		}
	}
	return total
}

// A countedTopic counts its messages.
type countedTopic struct {
	*gossip.Topic
	received atomic.Int64
}

// openCounted opens a topic whose callback takes the given time.
func openCounted(t *testing.T, bus gossip.Bus, channel string, work time.Duration) *countedTopic {
	c := &countedTopic{}
	topic, err := gossip.OpenTopic(bus, channel, func(peer.Name, []byte) {
		c.received.Add(1)
		time.Sleep(work)
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = topic.Close() })

	c.Topic = topic
	return c
}

// syncWithin calls a WaitSync method with a timeout.
func syncWithin(t *testing.T, limit time.Duration, waitSync func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	return waitSync(ctx)
}

func TestMessageTravelsOnlyTowardsItsSubscriber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := settledMesh(t, 50, nil)
		hops := func(r *running) (n int) {
			for ; r != s.rs[49]; n++ {
				r = s.rs[r.view.Load().nextHop(name(50)).name()-name(1)]
			}
			return n
		}
		farthest := slices.MaxFunc(s.rs, func(a, b *running) int { return hops(a) - hops(b) })

		// At first, the message crosses the digests that new topics exchange.
		for _, pause := range []time.Duration{0, time.Second, 10 * time.Second} {
			before, channel := s.sentBytes(), pause.String()
			subscriber, topic := openCounted(t, farthest, channel, 0), openCounted(t, s.rs[49], channel, 0)
			time.Sleep(pause)
			require.NoError(t, topic.Publish(t.Context(), make([]byte, 1e6)))
			time.Sleep(70 * time.Second) // until the message has expired

			cost := s.sentBytes() - before
			t.Logf("1 MB over %d hops has cost %.2f MB", hops(farthest), float64(cost)/1e6)
			require.EqualValues(t, 1, subscriber.received.Load())
			require.Less(t, cost, uint64(5e6), "after a pause of %s", pause)
		}
	})
}

func TestFormerSubscriberIsSpared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := settledMesh(t, 3, nil)
		former := newSet(t, s.rs[1], "set")
		set := newSet(t, s.rs[0], "set")
		time.Sleep(time.Second)
		require.NoError(t, former.Close())
		time.Sleep(time.Second)

		before := s.rs[0].Status().Channels[0].Sent
		set.Change(func(gossip.Set) gossip.Set { return gossip.Set{"value"} })
		time.Sleep(2 * defaultGossipInterval)
		require.Equal(t, before, s.rs[0].Status().Channels[0].Sent)
	})
}

func TestTopicOfEveryTenantIsRelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 3, inLine)
		var subscribers []*countedTopic
		for i := range labtest.Size(t, 1100, 5000) {
			subscribers = append(subscribers, openCounted(t, rs[2], strconv.Itoa(i), 0))
			require.NoError(t, openCounted(t, rs[0], strconv.Itoa(i), 0).Publish(t.Context(), nil))
		}

		time.Sleep(5 * time.Second)
		for i, s := range subscribers {
			require.EqualValues(t, 1, s.received.Load(), "topic %d", i)
		}
		rs[0].stop() // spares the topics their handover
	})
}

func TestFirstPeerOfAChannel(t *testing.T) {
	for variant, tt := range map[string]struct {
		prepare func(*simulation)
		within  time.Duration
	}{
		"healthy": {func(*simulation) {}, 50 * time.Millisecond},
		"beside a frozen peer": {func(s *simulation) {
			s.net.Cut(host(3), host(1))
			s.net.Cut(host(3), host(2))
		}, askTimeout + time.Second},
		"beside a peer without a filter": {func(s *simulation) { hideFilter(s.rs[2]) }, 2 * subscriberPatience},
	} {
		t.Run(variant, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := settledMesh(t, 3, nil)
				tt.prepare(s)

				require.NoError(t, syncWithin(t, tt.within, runMap(t, s.rs[0], "map").WaitSync))
				require.NoError(t, syncWithin(t, tt.within, newSet(t, s.rs[0], "set").WaitSync))
				require.Zero(t, s.rs[1].Status().Streams.Refused)
			})
		})
	}
}

// hideFilter makes a peer publish an entry without a filter, as if its details were full, until its connections change.
func hideFilter(r *running) {
	<-r.loop.Do(func() {
		r.topo.SetOwn(func(own *topology.Entry) {
			profile := own.Details.Profile()
			profile.Channels = ""
			own.Details = profile.Encode()
		})
		r.tree.AnnounceNow()
	})
	time.Sleep(time.Second)
}

func TestWaitSyncDoesNotOverlookASubscriber(t *testing.T) {
	t.Run("whose filter is on its way", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			rs := startTree(t, 5, inLine)
			require.NoError(t, runMap(t, rs[0], "map").Set("key", nil))

			m := runMap(t, rs[4], "map")
			require.NoError(t, syncWithin(t, 2*time.Second, m.WaitSync))
			require.Equal(t, 1, m.Status().Keys)
		})
	})

	t.Run("that is frozen", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := settledMesh(t, 3, nil)
			runMap(t, s.rs[2], "map")
			time.Sleep(time.Second)
			s.net.Cut(host(3), host(1))
			s.net.Cut(host(3), host(2))

			require.ErrorIs(t, syncWithin(t, 20*time.Second, runMap(t, s.rs[0], "map").WaitSync), context.DeadlineExceeded)
		})
	})

	t.Run("that has just lost its connection", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			rs := startTree(t, 3, inLine)
			runMap(t, rs[0], "map")
			time.Sleep(time.Second)
			rs[0].stop()
			time.Sleep(2 * time.Second)

			m := runMap(t, rs[2], "map")
			require.ErrorIs(t, syncWithin(t, returnPatience/2, m.WaitSync), context.DeadlineExceeded)
			require.NoError(t, syncWithin(t, returnPatience, m.WaitSync))
		})
	})

	t.Run("that is still being dialled", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := settledMesh(t, 1, nil)
			s.net.Cut(host(3), host(2))

			m := runMap(t, start(t, inMemory(s.net, 3, 1, 2)), "map")
			require.ErrorIs(t, syncWithin(t, 9*time.Second, m.WaitSyncReachable), context.DeadlineExceeded)
			require.NoError(t, syncWithin(t, 2*time.Second, m.WaitSyncReachable))
		})
	})

	t.Run("that cannot be asked", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := settledMesh(t, 3, func(i int, c *Config) { c.NoDeltas = i == 3 })
			require.ErrorIs(t, syncWithin(t, 20*time.Second, runMap(t, s.rs[0], "map").WaitSync), context.DeadlineExceeded)
		})
	})
}

func TestSlowSubscriberCountsWhatItLoses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 2, inLine)
		slow, topic := openCounted(t, rs[1], "news", 10*time.Second), openCounted(t, rs[0], "news", 0)
		publish := func(messages, size int) (received, dropped int) {
			for range messages {
				require.NoError(t, topic.Publish(t.Context(), make([]byte, size)))
			}
			time.Sleep(10 * time.Minute)
			return int(slow.received.Swap(0)), int(rs[1].Status().Channels[0].Dropped)
		}

		received, dropped := publish(50, 1000)
		require.Equal(t, 50, received, "small messages wait for longer than a minute")
		require.Zero(t, dropped)

		received, dropped = publish(70, 1<<20)
		require.NotZero(t, dropped)
		require.Equal(t, 70, received+dropped)
	})
}

func TestWritesFailOnAStoppedRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startTree(t, 2, inLine)[0]
		topic, m := openCounted(t, r, "news", 0), runMap(t, r, "map")
		r.stop()

		require.ErrorIs(t, topic.Publish(t.Context(), nil), net.ErrClosed)
		require.Error(t, m.Set("key", nil))
	})
}

func TestTopicWithoutSubscribersClosesQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		topic := openCounted(t, startTree(t, 3, inLine)[0], "news", 0)
		require.NoError(t, topic.Publish(t.Context(), nil))

		began := time.Now()
		require.NoError(t, topic.Close())
		require.Less(t, time.Since(began), 100*time.Millisecond)
	})
}

// TestSubscribersConverge gives each tenant a few random peers of a mesh with few connections. The peers write
// once when they join, and once more while connections are reset.
func TestSubscribersConverge(t *testing.T) {
	for _, seed := range seeds(t, 6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulateTenants(t, seed) })
		})
	}
}

func simulateTenants(t *testing.T, seed uint64) {
	mixed := seed%3 == 0
	s := settledMesh(t, []int{14, 40}[seed%2], func(i int, c *Config) {
		c.ConnLimit = 4
		c.NoDeltas = mixed && i%7 == 0
	})
	s.random = rand.New(rand.NewPCG(seed, 1))

	type replica struct {
		key    string
		copies int
		m      *gossip.Map
		set    *gossip.State[gossip.Set]
	}
	var replicas []replica
	write := func(r replica, suffix string) {
		require.NoError(t, r.m.Set(r.key+suffix, nil))
		r.set.Change(func(gossip.Set) gossip.Set { return gossip.Set{r.key + suffix} })
		time.Sleep(time.Duration(s.random.IntN(100)) * time.Millisecond)
	}
	check := func(writes int) {
		for _, r := range replicas {
			require.Equal(t, writes*r.copies, r.m.Status().Keys, "map of %s after %d writes", r.key, writes)
			require.Len(t, r.set.Value(), writes*r.copies, "set of %s after %d writes", r.key, writes)
		}
	}

	for copies := 2; copies <= 8; copies++ {
		for _, i := range s.random.Perm(len(s.rs))[:copies] {
			r := replica{key: strconv.Itoa(i), copies: copies}
			r.m = runMap(t, s.rs[i], fmt.Sprint("map", copies))
			r.set = newSet(t, s.rs[i], fmt.Sprint("set", copies))
			replicas = append(replicas, r)
			write(r, "a")
		}
	}
	time.Sleep(5 * time.Second)
	if !mixed { // Weave Net relays leave some of the work to anti-entropy
		check(1)
	}

	for _, r := range replicas {
		for range 5 {
			s.net.Reset(host(s.any()), host(s.any()))
		}
		write(r, "b")
	}
	time.Sleep(3 * defaultGossipInterval)
	check(2)
}
