package ipam_test

import (
	"context"
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// A meter is a bus that counts the unicasts and broadcasts that arrive. It can drop patches, and can hide that
// its peer accepts them.
type meter struct {
	gossip.Bus
	gossip.Receiver
	codec          wire.Gob
	hides          bool
	drops          atomic.Bool
	bytes, patches atomic.Int64
}

func (b *meter) install(c *ipam.Config) {
	b.Bus = c.Bus
	c.Bus, c.Bootstrap = b, ipam.Seed(name(1), name(2), name(3), name(4), name(5))
}

func (b *meter) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	b.Receiver = r
	return b.Bus.Join(channel, b)
}

// Self has no UID if the meter hides the support, so the allocator announces no valid run.
func (b *meter) Self() gossip.Member {
	self := b.Bus.Self()
	if b.hides {
		self.UID = 0
	}
	return self
}

// admit counts a message, and reports whether to deliver it.
func (b *meter) admit(msg []byte) bool {
	b.bytes.Add(int64(len(msg)))
	if s, err := b.codec.DecodeState(msg); err != nil || s.Patches == nil {
		return true
	}
	b.patches.Add(1)
	return !b.drops.Load()
}

func (b *meter) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	if !b.admit(msg) {
		return nil, nil
	}
	return b.Receiver.OnBroadcast(from, msg)
}

func (b *meter) OnUnicast(from peer.Name, msg []byte) error {
	if !b.admit(msg[1:]) {
		return nil
	}
	return b.Receiver.OnUnicast(from, msg)
}

// metered starts five peers, and waits until they know each other.
func metered(w *world) (meters []*meter) {
	for i := range 5 {
		meters = append(meters, new(meter))
		w.start(i+1, meters[i].install)
	}
	w.pass(10 * time.Second)
	return meters
}

// claimNth makes a peer claim an address in the first peer's range, which adds two tokens.
func claimNth(w *world, claimant, n int) {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	a := netip.AddrFrom4([4]byte{10, 32, byte(1 + n/100), byte(1 + n%100*2)})
	require.NoError(w.t, w.nodes[name(claimant)].Claim(ctx, fmt.Sprint(n), netip.PrefixFrom(a, 12)))
	w.pass(200 * time.Millisecond)
}

func TestGrantCostsTheSameInLargeRing(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{Interval: time.Hour}, func(t *testing.T, w *world) {
		meters := metered(w)
		var costs []int64
		for n := range 100 {
			claimNth(w, 2, n)
			var cost int64
			for _, b := range meters {
				cost += b.bytes.Swap(0)
			}
			costs = append(costs, cost)
			w.requireOneRing()
		}
		require.Less(t, costs[99], int64(1200), "bytes for a request, its response and a broadcast to four peers")
		require.InDelta(t, costs[1], costs[99], 100)
	})
}

func TestRestartAsWeaveNetEndsPatches(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{Interval: time.Hour}, func(t *testing.T, w *world) {
		metered(w)
		w.stop(name(3)) // the peer relays the broadcasts of the first peer
		weave := &meter{hides: true}
		w.start(3, weave.install)
		w.pass(time.Second)
		claimNth(w, 2, 0)
		claimNth(w, 3, 1)
		w.requireOneRing()
		require.Zero(t, weave.patches.Load())
	})
}

func TestLostPatchesAreRepaired(t *testing.T) {
	inWorld(t, "10.32.0.0/12", gossiptest.Config{Interval: time.Hour}, func(t *testing.T, w *world) {
		meters := metered(w)
		lose := func(n int) {
			meters[4].drops.Store(true)
			claimNth(w, 2, n)
			meters[4].drops.Store(false)
			require.Len(t, w.nodes[name(5)].Status().Entries, len(w.nodes[name(1)].Status().Entries)-2)
		}
		lose(0)
		claimNth(w, 5, 1) // the patch begins at a token that the peer lacks, so the peer asks for the whole ring
		w.requireOneRing()
		lose(2)
		w.pass(3 * time.Hour)
		w.requireOneRing()
	})
}
