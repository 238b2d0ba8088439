package mesh

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
)

// A replicaPeer is a router with a Map and a State.
type replicaPeer struct {
	*running
	kv      *gossip.Map
	tags    *gossip.State[gossip.Set]
	stopMap func()
}

// startReplica starts a peer whose wall clock is off by skew.
func startReplica(t *testing.T, c Config, skew time.Duration) *replicaPeer {
	return startReplicaWithTombstones(t, c, skew, 0)
}

func startReplicaWithTombstones(t *testing.T, c Config, skew, tombstoneTTL time.Duration) *replicaPeer {
	p := &replicaPeer{}
	p.running = start(t, c, func(r *Router) {
		var err error
		p.kv, err = gossip.NewMap(gossip.MapConfig{
			Bus: r, Channel: "kv", TombstoneTTL: tombstoneTTL, Now: func() time.Time { return time.Now().Add(skew) },
		})
		require.NoError(t, err)
		p.tags, err = gossip.NewState(r, "tags", nil, gossip.DecodeSet, nil)
		require.NoError(t, err)
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = p.kv.Run(ctx) })
	p.stopMap = func() { cancel(); running.Wait() }
	t.Cleanup(p.stopMap)
	return p
}

func (p *replicaPeer) crash() { p.stop(); p.stopMap() }

func (p *replicaPeer) tag(text string) {
	p.tags.Change(func(gossip.Set) gossip.Set { return gossip.Set{text} })
}

func (p *replicaPeer) get(key string) string {
	value, _ := p.kv.Get(key)
	return string(value)
}

// fill writes keys of 500 KiB. Thirty of them exceed both a message and a broadcast.
func (p *replicaPeer) fill(t *testing.T, keys int) {
	for i := range keys {
		require.NoError(t, p.kv.Set(strconv.Itoa(i), make([]byte, 500<<10)))
	}
}

// withReplicas runs f with a settled mesh of n peers, which have all joined via the first.
func withReplicas(t *testing.T, n int, f func(*testing.T, *meshtest.Network, []*replicaPeer)) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		peers := []*replicaPeer{startReplica(t, inMemory(network, 1), 0)}
		for i := 2; i <= n; i++ {
			peers = append(peers, startReplica(t, inMemory(network, i, 1), 0))
		}
		time.Sleep(10 * time.Second)
		f(t, network, peers)
	})
}

func TestLeaveHandsOverWrites(t *testing.T) {
	for _, stopMap := range []bool{false, true} {
		withReplicas(t, 3, func(t *testing.T, _ *meshtest.Network, p []*replicaPeer) {
			p[2].fill(t, 30)
			p[2].tag("last words")
			if stopMap {
				p[2].stopMap()
			}
			require.NoError(t, p[2].Leave(t.Context()))
			require.ErrorContains(t, p[2].kv.Set("late", nil), "stopped")
			require.NoError(t, p[1].Leave(t.Context()), "it may be the peer that confirmed")
			require.Equal(t, 30, p[0].kv.Status().Keys)
			require.Equal(t, gossip.Set{"last words"}, p[0].tags.Value())
			require.NoError(t, p[0].Leave(t.Context()), "the mesh ends with its last peer")
		})
	}
}

func TestPeersLeaveTogether(t *testing.T) {
	for _, staying := range []int{0, 1} {
		withReplicas(t, 4, func(t *testing.T, _ *meshtest.Network, peers []*replicaPeer) {
			peers[3].fill(t, 10)
			errs := make(chan error)
			for _, p := range peers[staying:] {
				go func() { errs <- p.Leave(t.Context()) }()
			}
			for range peers[staying:] {
				require.NoError(t, <-errs)
			}
			for _, p := range peers[:staying] {
				require.Equal(t, 10, p.kv.Status().Keys)
			}
		})
	}
}

func TestLeaveHandsOverBroadcasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(10 * time.Millisecond)
		var s gossip.Sender
		leaving := start(t, spoke(n, 1, 2), joining(t, "ch", &echo{}, &s))
		start(t, spoke(n, 2))
		staying := start(t, spoke(n, 3, 2), joining(t, "ch", &echo{}, new(gossip.Sender)))
		time.Sleep(10 * time.Second)
		s.Broadcast(zeros{pieces: 8, size: 64 << 10})
		require.NoError(t, leaving.Leave(t.Context()))
		time.Sleep(time.Second)
		require.EqualValues(t, 8, staying.channels.all()[0].counters.Received.Load())
	})
}

// zeros is gossip data that consists of messages without content.
type zeros struct{ pieces, size int }

func (z zeros) Merge(gossip.Data) gossip.Data { return z }

func (z zeros) Encode() (messages [][]byte) {
	for range z.pieces {
		messages = append(messages, make([]byte, z.size))
	}
	return messages
}

func TestLeaveReportsLostWrites(t *testing.T) {
	for _, partition := range []time.Duration{0, 10 * time.Minute} { // before and after the connection times out
		withReplicas(t, 2, func(t *testing.T, n *meshtest.Network, p []*replicaPeer) {
			n.Cut(host(1), host(2))
			time.Sleep(partition)
			require.NoError(t, p[0].kv.Set("k", nil))
			began := time.Now()
			err := p[0].Leave(t.Context())
			require.ErrorContains(t, err, "flush kv")
			require.ErrorContains(t, err, "recent gossip may be lost")
			require.LessOrEqual(t, time.Since(began), leaveTimeout)
		})
	}
}

// The last peer on one side of a partition takes that side's writes with it, whereas the mesh goes on.
func TestLeaveInOldPartition(t *testing.T) {
	for _, scenario := range []string{"in turn", "together", "healed"} {
		withReplicas(t, 4, func(t *testing.T, n *meshtest.Network, p []*replicaPeer) {
			across := func(f func(a, b netip.Addr)) {
				for i := range 4 {
					f(host(1+i/2), host(3+i%2))
				}
				time.Sleep(10 * time.Minute)
			}
			across(n.Cut)
			require.NoError(t, p[3].kv.Set("k", nil))
			switch scenario {
			case "in turn":
				require.NoError(t, p[3].Leave(t.Context()), "peer 3 stays")
				time.Sleep(time.Minute)
				require.ErrorContains(t, p[2].Leave(t.Context()), "flush kv")
			case "together":
				other := make(chan error)
				go func() { other <- p[3].Leave(t.Context()) }()
				require.ErrorContains(t, errors.Join(p[2].Leave(t.Context()), <-other), "flush kv")
			case "healed":
				across(n.Heal)
				for _, q := range p {
					require.NoError(t, q.Leave(t.Context()), "every lost peer has returned")
					time.Sleep(time.Minute)
				}
			}
		})
	}
}

// A key keeps a timestamp in the future after a peer with a fast clock has written it. Among the later
// writes of other peers, the last must win nevertheless.
func TestConcurrentWritesAfterFastClock(t *testing.T) {
	withReplicas(t, 2, func(t *testing.T, n *meshtest.Network, p []*replicaPeer) {
		fast := startReplica(t, inMemory(n, 3, 1), 24*time.Hour)
		require.NoError(t, fast.kv.WaitSync(t.Context()))
		require.NoError(t, fast.kv.Set("k", nil))
		require.NoError(t, fast.Leave(t.Context()))
		for round := range 4 {
			early, late := p[round%2], p[1-round%2]
			time.Sleep(time.Minute)
			n.Cut(host(1), host(2))
			for range 3 {
				require.NoError(t, early.kv.Set("k", []byte("early")))
			}
			time.Sleep(50 * time.Millisecond)
			require.NoError(t, late.kv.Set("k", []byte("late")))
			n.Heal(host(1), host(2))
			time.Sleep(5 * time.Minute)
			require.Equal(t, "late late", early.get("k")+" "+late.get("k"), "round %d", round)
		}
	})
}

func TestWaitSync(t *testing.T) {
	for _, legacy := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			first := startReplica(t, spoke(n, 1), 0)
			began := time.Now()
			require.NoError(t, first.kv.WaitSync(t.Context()))
			require.NoError(t, first.tags.WaitSync(t.Context()))
			require.Zero(t, time.Since(began), "the first peer has nothing to wait for")
			first.fill(t, 3)
			first.tag("first")
			require.NoError(t, first.kv.Set("tied", []byte("x"), gossip.WhileMember()))
			require.ErrorIs(t, first.kv.Flush(t.Context()), gossip.ErrUnreachable)
			require.ErrorIs(t, first.tags.Flush(t.Context()), gossip.ErrUnreachable)
			for i := 2; i <= 5; i++ { // a chain of peers that only relay the channels
				c := spoke(n, i, i-1)
				c.NoDeltas = legacy
				start(t, c)
			}
			time.Sleep(10 * time.Second)

			last := startReplica(t, spoke(n, 6, 5), 0)
			began = time.Now()
			require.NoError(t, last.WaitSync(t.Context()))
			require.Len(t, last.Peers(), 6)
			require.NoError(t, last.kv.WaitSync(t.Context()))
			require.Equal(t, 4, last.kv.Status().Keys)
			require.NoError(t, last.tags.WaitSync(t.Context()))
			require.Equal(t, gossip.Set{"first"}, last.tags.Value())
			require.Less(t, time.Since(began), 10*time.Second, "sooner than anti-entropy")
		})
	}
}

func TestWaitSyncFails(t *testing.T) {
	withReplicas(t, 1, func(t *testing.T, n *meshtest.Network, _ []*replicaPeer) {
		c := inMemory(n, 2, 1)
		c.Password = []byte("wrong")
		refused, isolated := startReplica(t, c, 0), startReplica(t, inMemory(n, 3, 9), 0)
		for _, wait := range []func(context.Context) error{refused.WaitSync, refused.kv.WaitSync, refused.tags.WaitSync} {
			require.ErrorIs(t, wait(t.Context()), ErrPassword)
		}
		for _, wait := range []func(context.Context) error{isolated.WaitSync, isolated.kv.WaitSync, isolated.tags.WaitSync} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			require.ErrorIs(t, wait(ctx), context.DeadlineExceeded)
			cancel()
		}
		require.ErrorContains(t, isolated.Leave(t.Context()), "no neighbour is connected")
		require.ErrorIs(t, isolated.kv.WaitSync(t.Context()), ErrClosed)
		require.ErrorIs(t, isolated.tags.Flush(t.Context()), ErrClosed)
	})
}

// A restarted peer writes before it has synchronized. A peer with a fast clock, which has long gone,
// must not make those writes lose, whether or not it wrote the same keys.
func TestDepartedFastClock(t *testing.T) {
	for _, key := range []string{"unrelated", "version", "service"} {
		withReplicas(t, 2, func(t *testing.T, n *meshtest.Network, p []*replicaPeer) {
			fast := startReplica(t, inMemory(n, 3, 1), 24*time.Hour)
			require.NoError(t, fast.kv.Set(key, nil))
			time.Sleep(5 * time.Second)
			fast.crash()
			time.Sleep(10 * time.Minute)

			require.NoError(t, p[1].kv.Set("version", []byte("old")))
			require.NoError(t, p[1].kv.Set("service", []byte("old"), gossip.WhileMember()))
			require.NoError(t, p[1].kv.Delete("service"))
			time.Sleep(time.Second)
			p[1].crash()
			time.Sleep(time.Minute)

			restarted := startReplica(t, inMemory(n, 2, 1), 0)
			require.NoError(t, restarted.WaitPeers(t.Context(), 1))
			require.NoError(t, restarted.kv.Set("version", []byte("new")))
			require.NoError(t, restarted.kv.Set("service", []byte("new"), gossip.WhileMember()))
			time.Sleep(time.Minute)
			require.Equal(t, "new new", p[0].get("version")+" "+p[0].get("service"), "the fast peer wrote %q", key)
		})
	}
}

func TestReplacedValueStaysReplaced(t *testing.T) {
	for how, replace := range map[string]func(*gossip.Map) error{
		"with a TTL": func(m *gossip.Map) error { return m.Set("k", []byte("new"), gossip.WithTTL(30*time.Second)) },
		"deleted":    func(m *gossip.Map) error { return m.Delete("k") },
	} {
		withReplicas(t, 2, func(t *testing.T, n *meshtest.Network, p []*replicaPeer) {
			require.NoError(t, p[0].kv.Set("k", []byte("old"), gossip.WhileMember()))
			require.NoError(t, p[0].kv.Set("kept", []byte("x"), gossip.WhileMember()))
			time.Sleep(time.Second)
			require.Equal(t, "old", p[1].get("k"))
			n.Cut(host(1), host(2))
			require.NoError(t, replace(p[1].kv))
			time.Sleep(70 * time.Minute) // longer than the tombstone lasts
			require.Zero(t, p[1].kv.Status().Keys)
			n.Heal(host(1), host(2))
			time.Sleep(10 * time.Minute)
			require.Equal(t, `"" "" "x"`, fmt.Sprintf("%q %q %q", p[0].get("k"), p[1].get("k"), p[1].get("kept")), how)
		})
	}
}

func TestMapWithoutRun(t *testing.T) {
	withReplicas(t, 1, func(t *testing.T, n *meshtest.Network, p []*replicaPeer) {
		p[0].fill(t, 3)
		var m *gossip.Map
		r := start(t, inMemory(n, 2, 1), func(r *Router) {
			var err error
			m, err = gossip.NewMap(gossip.MapConfig{Bus: r, Channel: "kv"})
			require.NoError(t, err)
		})
		require.NoError(t, m.Set("own", []byte("x")))
		time.Sleep(5 * time.Second)
		require.Equal(t, 4, m.Status().Keys)
		require.Equal(t, "x", p[0].get("own"))
		time.Sleep(time.Minute)
		require.Contains(t, *r.channels.all()[0].lastFault.Load(), "map kv: Run was not called")
	})
}
