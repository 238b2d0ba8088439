package mesh

import (
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// startTree starts routers that connect only to their parents, and lets them settle.
func startTree(t *testing.T, peers int, parent func(i int) int) (rs []*running) {
	network := meshtest.NewNetwork(time.Millisecond)
	for i := 1; i <= peers; i++ {
		c := inMemory(network, i, max(parent(i), 1))
		c.NoDiscovery = true
		rs = append(rs, start(t, c))
	}
	time.Sleep(5 * time.Second)
	return rs
}

func inLine(i int) int { return i - 1 }

func newSet(t *testing.T, bus gossip.Bus, channel string, initial ...string) *gossip.State[gossip.Set] {
	s, err := gossip.NewState(bus, channel, gossip.Set(initial), gossip.DecodeSet, nil)
	require.NoError(t, err)
	return s
}

// TestLateChannelCatchesUp adds channels to the last peer. Only the first peer has them too.
func TestLateChannelCatchesUp(t *testing.T) {
	for shape, tt := range map[string]struct {
		peers  int
		parent func(int) int
	}{
		"neighbours": {2, inLine},
		"line":       {5, inLine},
		"star":       {20, func(i int) int { return 2 }}, // random gossip reaches only some of the leaves
	} {
		t.Run(shape, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rs := startTree(t, tt.peers, tt.parent)
				first, last := rs[0], rs[tt.peers-1]
				require.NoError(t, runMap(t, first, "map").Set("key", nil))
				runMap(t, first, "empty")
				early := newSet(t, first, "set", "early")
				time.Sleep(40 * time.Second) // the relays have seen the states, and anti-entropy is 15 s away

				late, empty, set := runMap(t, last, "map"), runMap(t, last, "empty"), newSet(t, last, "set", "late")
				time.Sleep(100 * time.Millisecond)
				require.Equal(t, 1, late.Status().Keys)
				require.Equal(t, gossip.Set{"early", "late"}, set.Value())
				require.Equal(t, gossip.Set{"early", "late"}, early.Value())
				ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
				defer cancel()
				require.NoError(t, empty.WaitSync(ctx))
			})
		})
	}
}

// TestLateChannelBehindAWeaveNetRelay: the relay neither passes pulls on nor repeats gossip that it has seen.
func TestLateChannelBehindAWeaveNetRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		var rs []*running
		for i := 1; i <= 3; i++ {
			c := inMemory(network, i, max(i-1, 1))
			c.NoDiscovery, c.NoDeltas = true, i == 2
			rs = append(rs, start(t, c))
		}
		require.NoError(t, runMap(t, rs[0], "map").Set("key", nil))
		newSet(t, rs[0], "set", "early")
		time.Sleep(10 * time.Second)
		late, set := runMap(t, rs[2], "map"), newSet(t, rs[2], "set")
		time.Sleep(3 * time.Second)
		require.Equal(t, 1, late.Status().Keys)
		require.Equal(t, gossip.Set{"early"}, set.Value())
	})
}

// TestLateChannelsShareARelay: the relay ignores the second pull, which therefore has to be repeated.
func TestLateChannelsShareARelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 4, func(int) int { return 2 })
		newSet(t, rs[0], "set", "early")
		time.Sleep(5 * time.Second)
		recv := []*echo{{}, {}}
		_, err := rs[2].Join("set", silent{recv[0]})
		require.NoError(t, err)
		time.Sleep(pullWindow / 2)
		_, err = rs[3].Join("set", silent{recv[1]})
		require.NoError(t, err)
		time.Sleep(2 * pullTimeout)
		require.NotEmpty(t, recv[0].take())
		require.NotEmpty(t, recv[1].take())
	})
}

// silent is an echo that forwards no gossip.
type silent struct{ *echo }

func (s silent) OnGossip(msg []byte) (gossip.Data, error) { return s.note("gossip %x", msg), nil }

func TestManyChannelsPassARelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 3, inLine)
		var late []*gossip.State[gossip.Set]
		for i := range 200 {
			newSet(t, rs[0], strconv.Itoa(i), "value")
			late = append(late, newSet(t, rs[2], strconv.Itoa(i)))
		}
		time.Sleep(time.Second)
		for _, s := range late {
			require.Equal(t, gossip.Set{"value"}, s.Value())
		}
	})
}

func TestClosedChannelIsReleased(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 2, inLine)
		other := runMap(t, rs[1], "map")
		use := func() weak.Pointer[gossip.Map] {
			m := runMap(t, rs[0], "map")
			for i := range 100 { // enough for the unicasts to open streams
				require.NoError(t, m.Set(strconv.Itoa(i), make([]byte, 1000)))
				require.NoError(t, m.Flush(t.Context()))
			}
			require.NotZero(t, rs[0].Status().Streams.Open)
			require.NoError(t, m.Close())
			return weak.Make(m)
		}
		closed := use()
		time.Sleep(5 * time.Second)
		runtime.GC()
		require.True(t, closed.Value() == nil, "the router still refers to the map")
		require.Len(t, rs[0].Status().Channels, 1)
		require.Zero(t, rs[0].Status().Streams.Open)
		require.Empty(t, rs[0].channels.active())

		again := runMap(t, rs[0], "map")
		time.Sleep(time.Second)
		require.Equal(t, other.Status().Keys, again.Status().Keys)
	})
}

func TestServicesComeAndGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 3, inLine)
		client, err := rpc.New(rpc.Config{Bus: rs[0]})
		require.NoError(t, err)
		for round := range 3 {
			server, err := rpc.New(rpc.Config{Bus: rs[2]})
			require.NoError(t, err)
			rpc.Handle(server, "round", func(context.Context, peer.Name, any) (int, error) { return round, nil })
			done := make(chan error)
			go func() { done <- server.Run(t.Context()) }()
			listener, err := rs[2].Listen("web")
			require.NoError(t, err)

			for range 50 { // enough for the unicasts to open streams
				var got int
				require.NoError(t, client.Call(t.Context(), name(3), "round", nil, &got))
				require.Equal(t, round, got)
			}
			conn, err := rs[0].Dial(t.Context(), name(3), "web")
			require.NoError(t, err)
			require.NoError(t, conn.Close())

			require.NoError(t, listener.Close())
			require.NoError(t, server.Close())
			require.NoError(t, <-done)
			time.Sleep(100 * time.Millisecond)
		}
		time.AfterFunc(time.Second, func() { _ = client.Close() })
		require.ErrorIs(t, client.Call(t.Context(), name(3), "round", nil, nil), net.ErrClosed)
		require.ErrorIs(t, client.Call(t.Context(), name(1), "round", nil, nil), net.ErrClosed)
	})
}

// TestChannelsChangeWhileTheRouterStartsAndLeaves fails by a deadlock, a leaked goroutine or a data race.
func TestChannelsChangeWhileTheRouterStartsAndLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		start(t, inMemory(network, 1))
		synctest.Wait() // a refused first attempt would leave the second peer without a neighbour
		r := start(t, inMemory(network, 2, 1))
		var changing sync.WaitGroup
		for i := range 4 {
			changing.Go(func() {
				for {
					sender, err := r.Join(fmt.Sprint("ch", i), &echo{})
					if err != nil {
						require.ErrorIs(t, err, ErrClosed)
						return
					}
					sender.Broadcast(words{"word"})
					time.Sleep(time.Duration(i+1) * time.Millisecond)
					require.NoError(t, sender.(io.Closer).Close())
				}
			})
		}
		time.Sleep(200 * time.Millisecond)
		require.NoError(t, r.Leave(t.Context()))
		changing.Wait()
	})
}

// TestTopicReachesEverybody publishes a burst before the routes to the new peer have spread.
func TestTopicReachesEverybody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		const messages = 5000
		received := make([]chan string, 5)
		var topic *gossip.Topic
		var last *running
		for i := range received {
			time.Sleep(time.Second)
			received[i] = make(chan string, 2*messages)
			last = start(t, inMemory(network, i+1, 1))
			opened, err := gossip.OpenTopic(last, "topic", func(_ peer.Name, msg []byte) { received[i] <- string(msg) })
			require.NoError(t, err)
			defer opened.Close()
			topic = opened
		}
		require.NoError(t, last.WaitPeers(t.Context(), 1))
		for i := range messages {
			require.NoError(t, topic.Publish(t.Context(), []byte(strconv.Itoa(i))))
		}
		require.NoError(t, last.Leave(t.Context()))
		time.Sleep(2 * time.Second)

		for p, got := range received[:4] {
			require.Len(t, got, messages)
			numbers := make([]int, messages)
			for i := range numbers {
				var err error
				numbers[i], err = strconv.Atoi(<-got)
				require.NoError(t, err)
			}

			// Only the first peer is the publisher's neighbour. The other peers miss the beginning of the
			// burst if it is relayed before they have a route, and a repaired message follows later messages.
			if p > 0 {
				slices.Sort(numbers)
			}
			for i, n := range numbers {
				require.Equal(t, i, n)
			}
		}
	})
}
