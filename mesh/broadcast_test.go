package mesh

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// The router is the hub of a star, and peer 5 broadcasts from behind peer 2. Peer 3 acts as if it had other routes.
func TestStrayBroadcasts(t *testing.T) {
	for channel, late := range map[string]map[int]int{"joined": {4: 1}, "only relayed": {}} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			start(t, inMemory(n, 1), func(r *Router) {
				_, err := r.Join("joined", &echo{})
				require.NoError(t, err)
			})
			synctest.Wait()
			peers := map[int]*client{}
			for i := 2; i <= 4; i++ {
				peers[i] = join(t, n, name(i), 1)
			}
			peers[2].sendTopology(t, map[peer.Name][]peer.Name{
				name(2): {name(1), name(5)}, name(3): {name(1)}, name(4): {name(1)}, name(5): {name(2)},
			})
			time.Sleep(2 * time.Second)
			// forwarded sends a broadcast for each payload, and returns how many each peer has got since the last call.
			forwarded := func(via int, payloads ...string) map[int]int {
				for _, payload := range payloads {
					peers[via].send(t, wire.EncodeMessage(wire.TagBroadcast, channel, name(5), 0, []byte(payload)))
					synctest.Wait()
				}
				got := map[int]int{}
				for i, p := range peers {
					for _, msg := range p.received(t) {
						if msg[0] == wire.TagBroadcast {
							got[i]++
						}
					}
				}
				return got
			}
			require.Equal(t, map[int]int{3: 5, 4: 5}, forwarded(2, "a", "b", "c", "d", "e"), channel)
			require.Equal(t, map[int]int{3: 3, 4: 3}, forwarded(2, "a", "a", "a"), "%s: the source has repeated it", channel)
			for _, strays := range [][]string{{"f", "g", "h"}, {"i", "j", "k"}} {
				require.Equal(t, map[int]int{4: maxStrays}, forwarded(3, strays...), channel)
				time.Sleep(strayPeriod)
				require.Equal(t, late, forwarded(3), channel)
			}
		})
	}
}

// A newcomer broadcasts at the end of a chain, before the relays have heard of it.
func TestFirstBroadcastOfNewcomer(t *testing.T) {
	for _, relayed := range []string{"news", "another channel"} {
		for _, latency := range []time.Duration{0, time.Millisecond, 10 * time.Millisecond, 100 * time.Millisecond} {
			synctest.Test(t, func(t *testing.T) {
				n := meshtest.NewNetwork(latency)
				listener := &echo{}
				start(t, spoke(n, 1), joining(t, "news", listener, new(gossip.Sender)))
				for i := 2; i <= 4; i++ {
					start(t, spoke(n, i, i-1), joining(t, relayed, &echo{}, new(gossip.Sender)))
				}
				time.Sleep(time.Minute)

				startAndBroadcast(t, spoke(n, 5, 4))
				require.Len(t, takeBroadcasts(listener), 1, "the relays join %s, and the latency is %v", relayed, latency)
			})
		}
	}
}

// The entry of the previous run says that the source serves every peer itself, but the new run has only one connection so far.
func TestFirstBroadcastAfterRestart(t *testing.T) {
	for _, relayed := range []string{"news", "another channel"} {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(time.Millisecond)
			listener := &echo{}
			start(t, inMemory(n, 1), joining(t, relayed, &echo{}, new(gossip.Sender)))
			start(t, inMemory(n, 2, 1), joining(t, "news", listener, new(gossip.Sender)))
			var sender gossip.Sender
			previous := start(t, inMemory(n, 3, 1), joining(t, "news", &echo{}, &sender))
			time.Sleep(time.Minute)

			sender.Broadcast(words{"must not be repeated"})
			time.Sleep(time.Second)
			require.Len(t, takeBroadcasts(listener), 1)

			previous.stop()
			startAndBroadcast(t, inMemory(n, 3, 1))
			require.Len(t, takeBroadcasts(listener), 1, "the relay joins %s", relayed)
		})
	}
}

// startAndBroadcast starts a peer that broadcasts on the channel "news" as soon as it has joined the mesh, and
// lets a second pass.
func startAndBroadcast(t *testing.T, c Config) {
	var sender gossip.Sender
	source := start(t, c, joining(t, "news", &echo{}, &sender))
	require.NoError(t, source.WaitSync(t.Context()))

	sender.Broadcast(words{"hello"})
	time.Sleep(time.Second)
}

func takeBroadcasts(e *echo) []string {
	return slices.DeleteFunc(e.take(), func(call string) bool { return !strings.HasPrefix(call, "broadcast") })
}

// Sources that never appear must not use up the room for good, nor be forwarded long after they were sent.
func TestEarlyBroadcastsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		start(t, inMemory(n, 1))
		synctest.Wait()
		parent, child := join(t, n, name(2), 1), join(t, n, name(3), 1)

		broadcast := func(count int, payload string) {
			for range count {
				parent.send(t, wire.EncodeMessage(wire.TagBroadcast, "news", name(5), 0, []byte(payload)))
			}
		}
		broadcast(maxEarly, "old")
		time.Sleep(earlyAge + time.Second)
		broadcast(2*maxEarly, "new")

		parent.sendTopology(t, map[peer.Name][]peer.Name{name(2): {name(1), name(5)}, name(3): {name(1)}, name(5): {name(2)}})
		time.Sleep(time.Second)

		forwarded := map[string]int{}
		for _, msg := range child.received(t) {
			if msg[0] == wire.TagBroadcast {
				m, err := wire.ParseMessage(msg[0], msg[1:])
				require.NoError(t, err)
				forwarded[string(m.Payload)]++
			}
		}
		require.Equal(t, map[string]int{"new": maxEarly}, forwarded)
	})
}

// budgeted forwards broadcasts until a shared budget is spent, so that a storm ends.
type budgeted struct {
	gossip.Receiver
	left *atomic.Int64
}

func (b budgeted) OnBroadcast(peer.Name, []byte) (gossip.Data, error) {
	if b.left.Add(-1) < 0 {
		return nil, nil
	}
	return beacon{}, nil
}

// A beacon is encoded differently each time, like the remaining TTL of an entry in a gossip.Map.
type beacon struct{}

func (beacon) Encode() [][]byte              { return [][]byte{fmt.Append(nil, rand.Int())} }
func (beacon) Merge(gossip.Data) gossip.Data { return beacon{} }

// Each peer knows only the next peer at first, so their trees differ widely while the mesh forms.
func TestNoBroadcastStormWhileForming(t *testing.T) {
	labtest.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const peers, rounds, copies = 150, 4, 10
		n := meshtest.NewNetwork(time.Millisecond)
		var left atomic.Int64
		left.Store(peers * peers * rounds * copies)
		for i := 1; i <= peers; i++ {
			start(t, inMemory(n, i, 1+i%peers), func(r *Router) {
				s, err := r.Join("news", budgeted{&echo{}, &left})
				require.NoError(t, err)
				for range rounds {
					time.AfterFunc(rand.N(8*time.Second), func() { s.Broadcast(beacon{}) })
				}
			})
		}
		time.Sleep(12 * time.Second)
		require.Positive(t, left.Load(), "each peer has received each broadcast more than %d times on average", copies)
	})
}

// If all peers end their growth together, repeats at that moment would send every broadcast over every new connection.
func TestRepeatsWaitAfterGrowth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		c := spoke(n, 1)
		c.FullMesh = 3
		start(t, c, joining(t, "news", &echo{}, new(gossip.Sender)))
		synctest.Wait()

		// Peer 5 broadcasts from behind peer 2, which also has a long way to peer 3.
		parent := join(t, n, name(2), 1)
		parent.sendTopology(t, map[peer.Name][]peer.Name{
			name(2): {name(1), name(5), name(6)}, name(5): {name(2)},
			name(6): {name(2), name(7)}, name(7): {name(6), name(3)}, name(3): {name(7), name(1)},
		})
		time.Sleep(100 * time.Millisecond)
		parent.send(t, wire.EncodeMessage(wire.TagBroadcast, "news", name(5), 0, []byte("hello")))
		time.Sleep(1100 * time.Millisecond) // the growth has just ended

		child := join(t, n, name(3), 1)
		repeated := func() bool {
			return slices.ContainsFunc(child.received(t), func(msg []byte) bool { return msg[0] == wire.TagBroadcast })
		}

		time.Sleep(time.Second)
		require.False(t, repeated(), "the routes may not have settled")
		time.Sleep(repeatInterval)
		require.True(t, repeated())
	})
}
