package ipam_test

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A counter counts the messages that allocators receive. A comparison of equal digests is not a message.
type counter struct{ messages atomic.Int64 }

// on returns tweak with the addition that the allocator counts its messages.
func (seen *counter) on(tweak func(*ipam.Config)) func(*ipam.Config) {
	return func(c *ipam.Config) {
		tweak(c)
		c.Bus = countingBus{c.Bus, seen}
	}
}

func (seen *counter) requireSilence(w *world, d time.Duration, when string) {
	w.t.Helper()

	before := seen.messages.Load()
	w.pass(d)
	require.Zero(w.t, seen.messages.Load()-before, when)
}

type countingBus struct {
	gossip.Bus
	counter *counter
}

func (b countingBus) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	return b.Bus.Join(channel, countingReceiver{r, b.counter})
}

type countingReceiver struct {
	gossip.Receiver
	counter *counter
}

func (r countingReceiver) OnGossip(msg []byte) (gossip.Data, error) {
	r.counter.messages.Add(1)
	return r.Receiver.OnGossip(msg)
}

func (r countingReceiver) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	r.counter.messages.Add(1)
	return r.Receiver.OnBroadcast(from, msg)
}

func (r countingReceiver) OnUnicast(from peer.Name, msg []byte) error {
	r.counter.messages.Add(1)
	return r.Receiver.OnUnicast(from, msg)
}

func TestIdleClusterSendsNoStates(t *testing.T) {
	for _, universe := range []string{"10.32.0.0/12", "fd00:1::/64"} {
		inWorld(t, universe, gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
			var seen counter
			host := seen.on(afterADay(joining))

			w.leaves[4] = true
			for i := 1; i <= 4; i++ {
				w.start(i, host)
			}
			w.pass(time.Minute)
			seen.requireSilence(w, 6*time.Minute, "without a ring")

			for _, n := range w.sorted() {
				w.allocate(n, "job")
			}
			w.pass(6 * time.Minute)
			seen.requireSilence(w, 3*time.Minute, "before the settle time has passed")

			w.pass(12 * time.Minute) // the council is formed
			seen.requireSilence(w, 11*time.Minute, "in a steady cluster")

			w.start(5, seen.on(afterADay(observer)))
			w.pass(time.Minute)
			w.kill(name(5))
			w.kill(name(4))
			w.pass(5 * time.Minute)
			seen.requireSilence(w, 11*time.Minute, "while an owner is absent")

			w.start(4, host)
			w.pass(12 * time.Minute)
			seen.requireSilence(w, 11*time.Minute, "after its return")
			w.requireOneRing()
		})
	}
}

func TestRenewalOfASubnetChangesTheDigest(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		var skipped atomic.Int64
		host := func(c *ipam.Config) {
			c.Bootstrap = ipam.Seed(name(1), name(2))
			c.ReclaimAfter = -1
			c.Now = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
		}
		user := w.start(1, host)
		other := w.start(2, host)

		subnet := netip.MustParsePrefix("10.33.1.0/24")
		_, err := user.Allocate(w.within(time.Minute), "job", subnet)
		require.NoError(t, err)

		for range 25 {
			w.pass(time.Minute)
			require.Equal(t, []netip.Prefix{subnet}, other.GossipedSubnets())
			skipped.Add(int64(5 * time.Hour))
		}
	})
}

func TestFreeCountsCauseNoWholeStates(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		var seen counter
		for i := 1; i <= 2; i++ {
			w.allocate(w.start(i, seen.on(afterADay(seed(1, 2)))), "host")
		}
		w.pass(15 * time.Minute)

		before := seen.messages.Load()
		require.NoError(t, w.nodes[name(2)].FreeAll(w.within(time.Minute), "host"))
		w.pass(6 * time.Second)
		require.Equal(t, w.nodes[name(2)].GossipedRing(), w.nodes[name(1)].GossipedRing())

		w.pass(2 * time.Minute)
		require.EqualValues(t, 1, seen.messages.Load()-before, "one patch")
	})
}

func TestChurnIsLeftToAntiEntropy(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		const hosts = 4
		var sent [hosts]outlog
		subnet := netip.MustParsePrefix("10.32.0.0/20")
		for i := range sent {
			n := w.start(i+1, func(c *ipam.Config) {
				c.Bootstrap = ipam.Consensus(hosts)
				c.Bus = relayBus{c.Bus, &sent[i]}
			})
			n.Spread([]netip.Prefix{subnet})
		}

		allocate := func(round int) {
			for _, n := range w.sorted() {
				_, err := n.Allocate(w.within(time.Minute), fmt.Sprint("job", round), subnet)
				require.NoError(t, err)
			}
		}
		allocate(0)
		w.pass(15 * time.Minute)
		sent[0].take()

		for round := 1; round <= 24; round++ {
			allocate(round)
			w.pass(5 * time.Second)
		}
		w.pass(2 * time.Minute)

		require.LessOrEqual(t, len(sent[0].take()), hosts, "only the first change of a host is broadcast")
		for _, n := range w.sorted() {
			require.Equal(t, w.nodes[name(1)].GossipedRing(), n.GossipedRing())
		}
	})
}
