package gossip_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// startBoth starts a peer that has a Map and a State.
func (c *cluster) startBoth(name peer.Name) (mapPeer, *gossip.State[gossip.Set]) {
	node := c.Node(gossip.Member{Name: name, UID: peer.NewUID()})
	m, err := gossip.NewMap(gossip.MapConfig{Bus: node, Channel: "kv"})
	require.NoError(c.t, err)
	s, err := gossip.NewState(node, "tags", nil, gossip.DecodeSet, nil)
	require.NoError(c.t, err)
	c.running.Go(func() { _ = m.Run(c.t.Context()) })
	node.Start()
	return mapPeer{m, node.Crash}, s
}

// Each peer fetches the data, adds to it, flushes and crashes. Without anti-entropy and with loss, the
// data survives only if WaitSync and Flush keep their promises.
func TestDataSurvivesItsPeers(t *testing.T) {
	for seed := range uint64(5) {
		simulate(t, gossiptest.Config{Seed: seed, Loss: 0.2, Interval: -1}, func(t *testing.T, c *cluster) {
			m, s := c.startBoth(1)
			for i := range 10 {
				require.NoError(t, m.WaitSync(t.Context()))
				require.NoError(t, s.WaitSync(t.Context()))
				require.Len(t, m.content(), i)
				require.Len(t, s.Value(), i)
				next, nextState := c.startBoth(peer.Name(i + 2))
				c.set(m, fmt.Sprint(i), "x")
				s.Change(func(gossip.Set) gossip.Set { return gossip.Set{fmt.Sprint(i)} })
				require.NoError(t, m.Flush(t.Context()))
				require.NoError(t, s.Flush(t.Context()))
				m.crash()
				time.Sleep(time.Minute)
				m, s = next, nextState
			}
		})
	}
}

// Peers that start together must not take each other's empty copies for the data.
func TestPeersStartTogether(t *testing.T) {
	for seed := range uint64(10) {
		simulate(t, gossiptest.Config{Seed: seed, Delay: 50 * time.Millisecond}, func(t *testing.T, c *cluster) {
			old, oldState := c.startBoth(1)
			c.startBoth(2)
			c.set(old, "k", "v")
			oldState.Change(func(gossip.Set) gossip.Set { return gossip.Set{"v"} })
			time.Sleep(time.Minute)
			for name := range peer.Name(6) {
				m, s := c.startBoth(3 + name)
				c.running.Go(func() {
					if err := m.WaitSync(t.Context()); err != nil || len(m.content()) != 1 {
						t.Errorf("map: %v, %v", m.content(), err)
					}
				})
				c.running.Go(func() {
					if err := s.WaitSync(t.Context()); err != nil || len(s.Value()) != 1 {
						t.Errorf("state: %v, %v", s.Value(), err)
					}
				})
			}
			time.Sleep(time.Minute)
		})
	}
}

func TestFlushFailsInPartition(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		m, s := c.startBoth(1)
		c.startBoth(2)
		time.Sleep(time.Second)
		c.Partition([]peer.Name{1})
		c.set(m, "k", "v")
		s.Change(func(gossip.Set) gossip.Set { return gossip.Set{"v"} })
		for _, flush := range []func(context.Context) error{m.Flush, s.Flush} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			require.ErrorIs(t, flush(ctx), context.DeadlineExceeded)
			cancel()
		}
		c.Heal()
		require.NoError(t, m.Flush(t.Context()))
		require.NoError(t, s.Flush(t.Context()))
	})
}

func TestMapPrefix(t *testing.T) {
	simulate(t, gossiptest.Config{}, func(t *testing.T, c *cluster) {
		random, want := rand.New(rand.NewPCG(1, 2)), map[string]string{}
		a := c.start(1, 0)
		for range 8000 { // several pages, so that b indexes the keys in batches
			key := ""
			for range random.IntN(12) {
				key += []string{"a", "/", "\x00", "\xff"}[random.IntN(4)]
			}
			want[key] = strings.Repeat("v", 200)
			c.set(a, key, want[key])
		}
		c.start(3, 0)
		time.Sleep(time.Minute)
		b := c.start(2, 0)
		require.NoError(t, b.WaitSync(t.Context()))
		for _, prefix := range []string{"", "a", "a/", "\xff\xff", "a\x00", "missing"} {
			var got []string
			for key := range b.Prefix(prefix) {
				got = append(got, key)
			}
			keys := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(k string) bool { return !strings.HasPrefix(k, prefix) })
			require.True(t, slices.Equal(keys, got), "prefix %q", prefix)
		}
		n := 0
		for key := range b.All() { // the iteration does not see its own changes
			n++
			require.NoError(t, b.Delete(key))
			c.set(b, key+"z", "")
		}
		require.Equal(t, len(want), n)

		c.set(a, "web/1", "x")
		var events []string
		for e := range a.WatchPrefix(t.Context(), "web/") {
			events = append(events, fmt.Sprint(e.Key, " ", e.Deleted))
			if e.Deleted {
				break
			}
			c.set(a, "web", "x")
			require.NoError(t, a.Delete("web/1"))
		}
		require.Equal(t, []string{"web/1 false", "web/1 true"}, events)
	})
}

// The other peer still counts a crashed peer as a member, so the first pull has entries that the new peer must
// skip. Once those entries are gone, the two digests are equal.
func TestWaitSyncAfterCrashOfUnknownPeer(t *testing.T) {
	simulate(t, gossiptest.Config{Interval: time.Hour}, func(t *testing.T, c *cluster) {
		c.startBoth(1)
		crashing, _ := c.startBoth(2)
		require.NoError(t, crashing.Set("k", []byte("v"), gossip.WhileMember()))
		time.Sleep(time.Second)
		crashing.crash()
		m, _ := c.startBoth(3)
		ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
		defer cancel()
		require.NoError(t, m.WaitSync(ctx))
	})
}
