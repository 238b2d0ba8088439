package mesh

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

// These tests send messages while the routes to a subscriber are out of date.

func addTo(s *gossip.State[gossip.Set], value string) {
	s.Change(func(gossip.Set) gossip.Set { return gossip.Set{value} })
}

func TestBroadcastReachesPeerThatHasJustJoined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := startTree(t, 4, func(int) int { return 2 })
		sender, err := rs[0].Join("words", &echo{})
		require.NoError(t, err)

		// For the second subscriber, the relay is in the tree already.
		for _, r := range rs[2:] {
			time.Sleep(time.Minute)
			recv := &echo{}
			_, err = r.Join("words", recv)
			require.NoError(t, err)
			time.Sleep(time.Millisecond)
			sender.Broadcast(words{"hello"})

			time.Sleep(200 * time.Millisecond)
			require.Len(t, recv.take(), 1)
		}
	})
}

func TestLeaveReachesPeerThatHasJustJoined(t *testing.T) {
	for _, peers := range []int{2, 3} {
		synctest.Test(t, func(t *testing.T) {
			rs := startTree(t, peers, inLine)
			leaver := newSet(t, rs[0], "set")
			time.Sleep(time.Minute)

			heir := newSet(t, rs[peers-1], "set")
			time.Sleep(5 * time.Millisecond)
			addTo(leaver, "last")
			require.NoError(t, rs[0].Leave(t.Context()))

			time.Sleep(time.Second)
			require.Equal(t, gossip.Set{"last"}, heir.Value())
		})
	}
}

// Peers 1 and 4 reach each other via peer 2, or else via peer 3. Anti-entropy is more than 15 s away.
func TestSubscribersSurviveTheirRelay(t *testing.T) {
	for _, fault := range []string{"frozen", "crashed"} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := settledMesh(t, 4, func(i int, c *Config) {
					c.NoDiscovery = true
					if i == 4 {
						c.Targets = append(c.Targets, host(3).String())
					}
				})
				writer, reader := newSet(t, s.rs[0], "set"), newSet(t, s.rs[3], "set")
				newSet(t, s.rs[0], "late", "early")
				time.Sleep(15 * time.Second)

				s.net.Cut(host(2), host(1))
				s.net.Cut(host(2), host(4))
				addTo(writer, "value")
				late := newSet(t, s.rs[3], "late")
				time.Sleep(10 * time.Millisecond)
				if fault == "crashed" {
					s.net.Reset(host(2), host(1))
					s.net.Reset(host(2), host(4))
				}

				time.Sleep(defaultFailureTimeout)
				require.Equal(t, gossip.Set{"value"}, reader.Value())
				require.Equal(t, gossip.Set{"early"}, late.Value())
			})
		})
	}
}

func TestLargeFilterIsAnnouncedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := settledMesh(t, 2, nil)
		for i := range 1100 {
			newSet(t, s.rs[0], strconv.Itoa(i))
			time.Sleep(10 * time.Millisecond)
		}

		require.Less(t, s.sentBytes(), uint64(100_000))
	})
}

// The source takes a peer that it knows only by name for a subscriber, while the relay still has that
// peer's previous filter. Here the source is a Weave Net peer, which sends everything.
func TestRelayServesItsFirstSubscriberAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := settledMesh(t, 3, func(i int, c *Config) {
			c.NoDiscovery = true
			c.NoDeltas = i == 2
		})
		sender, err := s.rs[1].Join("words", &echo{})
		require.NoError(t, err)

		recv := &echo{}
		_, err = s.rs[2].Join("words", recv)
		require.NoError(t, err)
		time.Sleep(time.Millisecond)
		sender.Broadcast(words{"hello"})

		time.Sleep(time.Second)
		require.Len(t, recv.take(), 1)
	})
}
