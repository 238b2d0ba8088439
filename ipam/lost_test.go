package ipam_test

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

func verify(t *testing.T, w *world, n *node, owner string) []netip.Prefix {
	t.Helper()
	lost, err := n.Verify(w.within(time.Minute), owner)
	require.NoError(t, err)
	return lost
}

// TestVerifyWithoutPeers checks that a host that boots alone waits briefly and keeps its addresses.
func TestVerifyWithoutPeers(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.allocate(w.start(1, seed(1, 2)), "x")
		w.kill(name(1))
		n, begun := w.start(1, seed(1, 2)), time.Now()
		require.Empty(t, verify(t, w, n, "has no address"))
		require.Zero(t, time.Since(begun))
		require.Empty(t, verify(t, w, n, "x"))
		require.WithinRange(t, time.Now(), begun.Add(5*time.Second), begun.Add(10*time.Second))
	})
}

// TestReturnedHostVerifies checks that a host whose ranges were taken while it was down gives up
// the stored addresses that another peer is using, and keeps the other stored addresses.
func TestReturnedHostVerifies(t *testing.T) {
	for how, takeRanges := range map[string]func(*testing.T, *world, *node){
		"by the operator": func(t *testing.T, w *world, n *node) {
			_, err := n.TakeOver(w.within(time.Minute), name(3))
			require.NoError(t, err)
		},
		"automatically": func(_ *testing.T, w *world, _ *node) { w.pass(30 * time.Minute) },
	} {
		t.Run(how, func(t *testing.T) {
			inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
				config := soon(seed(1, 2, 3))
				other, _, n := w.start(1, config), w.start(2, config), w.start(3, config)
				allocated, claimed, kept := w.allocate(n, "allocates"), w.allocate(n, "claims"), w.allocate(n, "keeps")
				w.pass(20 * time.Minute)
				w.kill(name(3))
				w.pass(time.Minute)
				takeRanges(t, w, other)
				require.NoError(t, other.Claim(w.within(5*time.Minute), "x", allocated))
				require.NoError(t, other.Claim(w.within(time.Minute), "y", claimed))

				n = w.start(3, config)
				require.Equal(t, []netip.Prefix{allocated}, verify(t, w, n, "allocates"))
				require.Equal(t, []netip.Prefix{claimed}, verify(t, w, n, "claims"))
				require.Empty(t, verify(t, w, n, "keeps"))
				require.NotEqual(t, allocated, w.allocate(n, "allocates"))
				require.ErrorIs(t, n.Claim(w.within(time.Minute), "claims", claimed), ipam.ErrConflict)
				require.Equal(t, kept, w.allocate(n, "keeps"))
				require.Empty(t, n.Status().Lost)
				w.pass(2 * time.Minute)
				w.requireOneRing()
				w.requireNoDouble()
			})
		})
	}
}

// TestRingBeforeTopology checks that Verify waits for the new owner of a range if the ring arrives
// before that peer appears in the mesh, but not for ever.
func TestRingBeforeTopology(t *testing.T) {
	for _, appears := range []bool{true, false} {
		inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
			config := seed(1, 2, 3)
			other, _, n := w.start(1, config), w.start(2, config), w.start(3, config)
			addr := w.allocate(n, "web")
			w.pass(time.Minute)
			w.kill(name(3))
			w.pass(time.Minute)
			_, err := other.TakeOver(w.within(time.Minute), name(3))
			require.NoError(t, err)
			require.NoError(t, other.Claim(w.within(time.Minute), "x", addr))
			w.pass(time.Minute)
			w.kill(name(1))

			n = w.start(3, config)
			lost, ctx := make(chan []netip.Prefix, 1), w.within(time.Minute)
			go func() {
				list, err := n.Verify(ctx, "web")
				if err != nil {
					t.Error(err)
				}
				lost <- list
			}()
			w.pass(time.Second)
			require.False(t, n.Status().Suspect, "the ring has arrived")
			if appears {
				w.start(1, config)
				require.Equal(t, []netip.Prefix{addr}, <-lost)
			} else {
				require.Empty(t, <-lost)
			}
		})
	}
}

// TestWaitLost checks that the owner of an address learns promptly after a partition that another
// peer is using the address too, and that other owners are not disturbed.
func TestWaitLost(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		other, n := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		addr := w.allocate(n, "loses")
		w.allocate(n, "keeps")
		w.pass(time.Minute)
		w.bus.Partition([]peer.Name{n.name})
		w.pass(time.Minute)
		_, err := other.TakeOver(w.within(time.Minute), n.name)
		require.NoError(t, err)
		require.NoError(t, other.Claim(w.within(time.Minute), "x", addr))
		require.Empty(t, verify(t, w, n, "loses"), "no peer can tell otherwise")

		w.bus.Heal()
		require.NoError(t, n.WaitLost(w.within(time.Minute), "loses"))
		w.pass(time.Second)
		require.Equal(t, []ipam.Stray{{Owner: "loses", Addr: addr.Addr(), Peer: other.name, Denied: true}}, n.Status().Strays)
		require.Equal(t, []netip.Prefix{addr}, verify(t, w, n, "loses"))
		require.NotEqual(t, addr, w.allocate(n, "loses"))
		for _, owner := range []string{"loses", "keeps"} {
			require.ErrorIs(t, n.WaitLost(w.within(time.Minute), owner), context.DeadlineExceeded)
		}
		w.requireNoDouble()
	})
}
