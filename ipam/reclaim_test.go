package ipam_test

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// reclaiming is a peer of a ring of seeds 1, 2, 3, 4 with a quarter each, with a reclaim delay of ten minutes.
func reclaiming(c *ipam.Config) {
	seed(1, 2, 3, 4)(c)
	c.ReclaimAfter = 10 * time.Minute
}

// four starts the four.
func four(w *world) []*node {
	var all []*node
	for i := range 4 {
		all = append(all, w.start(i+1, reclaiming))
	}
	w.pass(10 * time.Second)
	return all
}

func freeIn(nodes ...*node) (sum uint64) {
	for _, n := range nodes {
		sum += n.Status().FreeIPs
	}
	return sum
}

// TestReclaim: the ranges of an unreachable peer are allocated again after the delay.
func TestReclaim(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{Loss: 0.1, Seed: 1}, func(t *testing.T, w *world) {
		n := four(w)
		w.allocate(n[3], "x")
		w.kill(name(4))
		w.pass(9 * time.Minute)
		require.EqualValues(t, 192, freeIn(n[:3]...), "too early")
		w.pass(2 * time.Minute)
		require.EqualValues(t, 256, freeIn(n[:3]...))
		w.pass(time.Minute)
		w.requireOneRing()
		require.Equal(t, []uint64{96, 96, 64}, []uint64{n[0].Status().FreeIPs, n[1].Status().FreeIPs, n[2].Status().FreeIPs})
		require.Empty(t, n[0].Status().Reclaiming)
	})
}

// TestOnlyAMajorityReclaims: of two sides of a partition with half of the space each, only the one with the first address
// reclaims.
func TestOnlyAMajorityReclaims(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		var kept []netip.Prefix
		for i := range 3 {
			kept = append(kept, w.allocate(n[2], fmt.Sprint(i)))
		}
		w.bus.Partition([]peer.Name{name(1), name(2)}, []peer.Name{name(3), name(4)})
		w.start(5, func(c *ipam.Config) { reclaiming(c); c.Bootstrap = ipam.Observer() })
		w.start(6, func(c *ipam.Config) { reclaiming(c); c.Bootstrap = ipam.Observer() })
		w.bus.Partition([]peer.Name{name(1), name(2)}, []peer.Name{name(3), name(4), name(5), name(6)})
		w.pass(time.Minute)
		w.allocate(w.nodes[name(5)], "y") // more heads on this side make no majority
		w.allocate(w.nodes[name(6)], "y")
		w.pass(30 * time.Minute)
		require.EqualValues(t, 256, freeIn(n[:2]...), "the side with the first address")
		require.EqualValues(t, 128-5, freeIn(n[2], n[3], w.nodes[name(5)], w.nodes[name(6)]))
		w.bus.Heal()
		w.pass(10 * time.Minute)
		for i, p := range kept {
			require.Equal(t, p, w.allocate(n[2], fmt.Sprint(i)), "in use: kept")
		}
		w.requireOneRing()
		for _, x := range w.sorted() {
			require.Empty(t, x.Status().Disputes)
			require.Empty(t, x.Status().Strays)
		}
	})
}

// TestReclaimedPeerReturns: a peer that returns keeps the addresses that were not allocated again, and loses the others.
func TestReclaimedPeerReturns(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		kept, lost := w.allocate(n[3], "kept"), w.allocate(n[3], "lost")
		w.pass(time.Minute)
		w.kill(name(4))
		w.pass(20 * time.Minute)
		require.NoError(t, n[0].Claim(w.within(time.Minute), "thief", lost))
		d := w.start(4, reclaiming)
		require.True(t, d.Status().Fenced)
		require.Empty(t, d.Owners(), "in doubt")
		w.pass(time.Minute)
		s := d.Status()
		require.False(t, s.Fenced)
		require.Equal(t, []ipam.Holding{{Owner: "lost", Addr: lost}}, s.Lost)
		require.Equal(t, []ipam.Owned{{Owner: "kept", Addrs: []netip.Prefix{kept}}}, d.Owners())
		require.NotEqual(t, lost, w.allocate(d, "lost"))
		saved, err := w.stores[d.name].Load()
		require.NoError(t, err)
		require.Len(t, saved.Holdings, 2, "what was lost is not stored either")
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

// TestSuspendedPeer: the ranges of a suspended machine are reclaimed. When it runs again, it allocates nothing before it has heard
// of that.
func TestSuspendedPeer(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		one := w.start(1, reclaiming)
		w.start(2, reclaiming)
		w.start(3, reclaiming)
		var suspended atomic.Pointer[time.Time]
		four := w.start(4, func(c *ipam.Config) {
			reclaiming(c)
			c.Now = func() time.Time {
				if at := suspended.Load(); at != nil {
					return *at
				}
				return time.Now()
			}
		})
		w.pass(5 * time.Minute)
		now := time.Now()
		suspended.Store(&now)
		w.bus.Partition([]peer.Name{name(4)})
		w.pass(12 * time.Minute)
		subnet := netip.MustParsePrefix("10.32.0.192/26")
		_, err := one.Allocate(w.within(time.Minute), "x", subnet)
		require.NoError(t, err)
		suspended.Store(nil)
		time.AfterFunc(30*time.Second, w.bus.Heal)
		_, err = four.Allocate(w.within(3*time.Minute), "y", subnet)
		require.NoError(t, err)
		w.requireNoDouble()
	})
}

// TestFencedAfterLongAbsence: after a long absence a peer relies on its ring only once a majority has confirmed it.
func TestFencedAfterLongAbsence(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		p := w.allocate(n[3], "x")
		for i := range 4 {
			w.kill(name(i + 1))
		}
		w.pass(time.Hour)
		d := w.start(4, reclaiming)
		_, err := d.Allocate(w.within(time.Second), "y", netip.Prefix{})
		require.Error(t, err)
		require.Contains(t, d.Status().State, "waiting for a majority")
		w.start(3, reclaiming)
		_, err = d.Allocate(w.within(16*time.Second), "y", netip.Prefix{})
		require.Error(t, err, "half, without the first address")
		w.start(2, reclaiming)
		require.Equal(t, p, w.allocate(d, "x"))
		require.NotEqual(t, p, w.allocate(d, "y"))
		w.pass(time.Minute)
		w.requireNoDouble()
	})
}

func TestFreeUnverifiedAddress(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		w.allocate(n[3], "x")
		p := w.allocate(n[3], "y")
		w.kill(name(4))
		w.pass(8 * time.Minute)
		w.bus.Partition([]peer.Name{name(4)})
		d := w.start(4, reclaiming)
		require.NoError(t, d.FreeAll(w.within(time.Second), "x"))
		require.NoError(t, d.Free(w.within(time.Second), "y", p.Addr()))
		require.ErrorIs(t, d.FreeAll(w.within(time.Second), "x"), ipam.ErrNotOwned)
		w.bus.Heal()
		w.pass(time.Minute)
		require.Empty(t, d.Owners())
		saved, err := w.stores[d.name].Load()
		require.NoError(t, err)
		require.Empty(t, saved.Holdings)
	})
}

// TestNoReclaimWithUnsupportingPeer: nothing is reclaimed while a reachable peer does not support it.
func TestNoReclaimWithUnsupportingPeer(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		old := w.start(5, func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Observer(), -1 })
		w.pass(time.Minute)
		w.kill(name(4))
		w.pass(time.Hour)
		require.EqualValues(t, 192, freeIn(n[:3]...))
		w.stop(old.name)
		w.pass(2 * time.Minute)
		require.EqualValues(t, 256, freeIn(n[:3]...), "no peer blocks the reclaim any more")
	})
}

// TestEpochVoidsUnheardGrants: a peer on the losing side of a partition gets a range from another one there. The other side
// reclaims and allocates it. The peer keeps only the addresses that were not allocated again, whatever its own delay is.
func TestEpochVoidsUnheardGrants(t *testing.T) {
	labtest.Heavy(t)
	for _, delay := range []time.Duration{10 * time.Minute, 2 * time.Hour} {
		inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
			n := four(w)
			guest := w.start(5, func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Observer(), delay })
			w.pass(time.Minute)
			w.bus.Partition([]peer.Name{name(1), name(2), name(3)}, []peer.Name{name(4), name(5)})
			kept, lost := w.allocate(guest, "kept"), w.allocate(guest, "lost")
			w.pass(15 * time.Minute)
			require.EqualValues(t, 256, freeIn(n[:3]...), "as if nothing had been given away")
			require.True(t, guest.Status().CutOff, "it knows how long the one was away that it has its space from")
			require.NoError(t, n[1].Claim(w.within(time.Minute), "thief", lost))
			w.bus.Heal()
			w.pass(5 * time.Minute)
			require.Equal(t, []ipam.Owned{{Owner: "kept", Addrs: []netip.Prefix{kept}}}, guest.Owners())
			require.Equal(t, []ipam.Holding{{Owner: "lost", Addr: lost}}, guest.Status().Lost)
			w.pass(2 * delay)
			w.requireOneRing()
			require.EqualValues(t, 256-2, freeIn(w.sorted()...))
		})
	}
}

// TestNoGrantToUnsupportingPeer: without a majority, a peer that does not support reclaim gets no range: it would never
// verify it, and the peers that reclaim may not hear of the grant.
func TestNoGrantToUnsupportingPeer(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		four(w)
		old := w.start(5, func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Observer(), -1 })
		w.pass(time.Minute)
		w.bus.Partition([]peer.Name{name(1), name(2), name(3)}, []peer.Name{name(4), name(5)})
		w.pass(time.Minute)
		_, err := old.Allocate(w.within(time.Minute), "x", netip.Prefix{})
		require.ErrorIs(t, err, ipam.ErrExhausted)
		w.bus.Heal()
		w.pass(time.Minute)
		w.allocate(old, "x")
		w.pass(time.Minute) // and all hear of it
		w.bus.Partition([]peer.Name{name(1), name(2), name(3)}, []peer.Name{name(4), name(5)})
		for i := range 50 { // the other peers receive that it has free addresses
			w.allocate(old, fmt.Sprint(i))
		}
		w.pass(time.Hour)
		require.EqualValues(t, 256-51, freeIn(w.sorted()...), "no range is reclaimed, since one peer does not take part")
	})
}

// TestNoReclaimedRangesForWeaveNet: peers of Weave Net get no reclaimed ranges: they would divide them by tokens of the first
// epoch.
func TestNoReclaimedRangesForWeaveNet(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		w.kill(name(4))
		w.pass(15 * time.Minute)
		old := w.start(5, func(c *ipam.Config) { seed(1, 2, 3, 4)(c); c.ReclaimAfter = -1 })
		w.pass(time.Minute)
		for i := range 100 {
			w.allocate(old, fmt.Sprint(i))
		}
		for _, e := range n[0].Status().Entries {
			require.False(t, e.Peer == old.name && e.Version>>26 > 0, "%v", e)
		}
	})
}

// TestUnannouncedReclaim crashes the proposer between its decision and its broadcast, and the absent peer
// returns at once. The other voters complete the reclaim before that peer relies on its ranges, so nothing
// changes when the proposer returns as well.
func TestUnannouncedReclaim(t *testing.T) {
	for _, ownerIsDown := range []bool{false, true} {
		inWorld(t, "10.32.0.0/24", gossiptest.Config{Delay: time.Second}, func(t *testing.T, w *world) {
			start := func(i int) *node { return w.start(i, soon(seed(1, 2, 3, 4, 5))) }
			for i := range 5 {
				start(i + 1)
			}
			w.pass(time.Minute)
			w.kill(name(5))
			w.pass(9 * time.Minute)
			w.eventually(5*time.Minute, "decided", func() bool { return len(w.nodes[name(1)].Status().Peers) == 4 })
			w.bus.Partition([]peer.Name{name(1)})
			w.kill(name(1))
			require.Len(t, w.nodes[name(2)].Status().Peers, 5, "not announced")
			owner := start(5)
			w.pass(time.Minute)
			require.False(t, owner.Status().Fenced, "the peer does not have to wait for the proposer")
			require.Zero(t, owner.Status().FreeIPs)
			w.pass(15 * time.Minute)
			used := w.allocate(owner, "first")
			w.pass(time.Minute)

			if ownerIsDown {
				w.kill(name(5))
			}
			w.bus.Heal()
			proposer := start(1)
			w.pass(3 * time.Minute)
			require.ErrorIs(t, proposer.Claim(w.within(time.Minute), "second", used), ipam.ErrConflict)
			if ownerIsDown {
				owner = start(5)
			}
			w.pass(time.Minute)
			lost, err := owner.Verify(w.within(time.Minute), "first")
			require.NoError(t, err)
			require.Empty(t, lost)
			w.requireOneRing()
		})
	}
}

// An operator turns reclaiming off while a host is being repaired, and on again when the host turns out to be lost.
func TestReclaimResumesAfterItWasDisabled(t *testing.T) {
	for _, universe := range []string{"10.32.0.0/12", "fd00:1::/64"} {
		inWorld(t, universe, gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
			four(w)
			w.pass(time.Minute)
			w.kill(name(4))

			disabled := func(c *ipam.Config) {
				reclaiming(c)
				c.ReclaimAfter = -1
			}
			for _, setting := range []func(*ipam.Config){disabled, disabled, reclaiming} {
				for i := 1; i <= 3; i++ {
					w.kill(name(i))
					w.start(i, setting)
					w.pass(30 * time.Second)
				}
			}

			w.pass(20 * time.Minute)
			w.requireVoters(1, 2, 3)
			w.requireAllReclaimed()
		})
	}
}
