package ipam_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

func TestTakeOver(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2, 3)), w.start(2, seed(1, 2, 3))
		c := w.start(3, seed(1, 2, 3))
		w.pass(time.Second)
		w.allocate(c, "x")
		_, err := a.TakeOver(w.within(time.Minute), name(3))
		require.ErrorIs(t, err, ipam.ErrReachable)
		w.kill(name(3))
		w.pass(time.Minute) // Gone
		_, err = a.Allocate(w.within(time.Minute), "y", netip.MustParsePrefix("10.32.0.192/26"))
		require.ErrorContains(t, err, "(host3) has free addresses but is unreachable")
		who, ok, err := a.Find("host3")
		require.NoError(t, err)
		require.True(t, ok)
		n, err := a.TakeOver(w.within(time.Minute), who)
		require.NoError(t, err)
		require.EqualValues(t, 64, n)
		n, err = a.TakeOver(w.within(time.Minute), who)
		require.NoError(t, err)
		require.Zero(t, n)
		w.pass(time.Minute)
		w.requireOneRing()
		require.EqualValues(t, 192-32, a.Status().Peers[0].IPs, "host2 has taken spare addresses in the /26")
		require.Len(t, b.Status().Peers, 2)
	})
}

// A dead peer stays a member for a moment. A takeover that is started at once must wait for that.
func TestTakeOverJustAfterCrash(t *testing.T) {
	for kind, takeOver := range map[string]func(*world, *node) (uint64, error){
		"by name":     func(w *world, n *node) (uint64, error) { return n.TakeOver(w.within(time.Minute), name(3)) },
		"unreachable": func(w *world, n *node) (uint64, error) { return n.TakeOverUnreachable(w.within(time.Minute)) },
	} {
		t.Run(kind, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{Gone: 6 * time.Second}, func(t *testing.T, w *world) {
				survivor := w.start(1, seed(1, 2, 3))
				w.start(2, seed(1, 2, 3))
				w.start(3, seed(1, 2, 3))
				w.pass(time.Second)

				w.kill(name(3))
				n, err := takeOver(w, survivor)
				require.NoError(t, err)
				require.NotZero(t, n)
				require.Len(t, survivor.Status().Peers, 2)
			})
		})
	}
}

func TestTakeOverOfMemberNamesTheCause(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{Gone: time.Minute}, func(t *testing.T, w *world) {
		survivor := w.start(1, seed(1, 2))
		w.start(2, seed(1, 2))
		w.pass(time.Second)

		_, err := survivor.TakeOver(w.within(time.Second), name(2))
		require.ErrorIs(t, err, ipam.ErrReachable, "a peer that responds is refused without a wait")
		require.ErrorContains(t, err, "(host2): peer is alive and has just responded")

		w.kill(name(2))
		_, err = survivor.TakeOver(w.within(4500*time.Millisecond), name(2))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = survivor.TakeOver(w.within(10*time.Second), name(2))
		require.ErrorIs(t, err, ipam.ErrReachable)
		require.ErrorContains(t, err, "it does not respond, but its connections have not timed out")
		require.Len(t, survivor.Status().Peers, 2)
	})
}

// TestTakenOverPeerReturns: a peer whose ranges were taken over returns with its store. It keeps the addresses in use, and
// gives up the rest.
func TestTakenOverPeerReturns(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, seed(1, 2))
		b := w.start(2, seed(1, 2))
		w.pass(time.Second)
		kept := []netip.Prefix{w.allocate(b, "x"), w.allocate(b, "y")}
		w.kill(name(2))
		w.pass(time.Minute)
		_, err := a.TakeOver(w.within(time.Minute), name(2))
		require.NoError(t, err)
		w.pass(time.Minute)
		b = w.start(2, seed(1, 2))
		require.Equal(t, kept[0], w.allocate(b, "x"))
		require.Equal(t, kept[1], w.allocate(b, "y"))
		w.eventually(2*time.Minute, "settled", func() bool {
			return len(b.Status().Disputes) == 0 && len(b.Status().Peers) == 2 && b.Status().Peers[1].IPs == 2
		})
		w.allocate(b, "z")
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

// TestStoredRingNeedsConfirmation: after a restart a peer receives current rings before it allocates new addresses.
func TestStoredRingNeedsConfirmation(t *testing.T) {
	inWorld(t, "10.32.0.0/29", gossiptest.Config{Delay: time.Second}, func(t *testing.T, w *world) {
		a, _ := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		w.pass(5 * time.Second)
		w.kill(name(2))
		w.pass(time.Minute)
		_, err := a.TakeOver(w.within(time.Minute), name(2))
		require.NoError(t, err)
		for i := range 6 {
			w.allocate(a, fmt.Sprint(i))
		}
		b := w.start(2, seed(1, 2))
		w.pass(time.Millisecond)
		require.True(t, b.Status().Suspect)
		_, err = b.Allocate(w.within(10*time.Second), "new", netip.Prefix{})
		require.ErrorIs(t, err, ipam.ErrExhausted)
		require.False(t, b.Status().Suspect)
		w.requireOneRing()
	})
}

// TestStraysEndWithTakeover: the peer that had taken our ranges over is gone, and taken over itself.
func TestStraysEndWithTakeover(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2, 3)), w.start(2, seed(1, 2, 3))
		c := w.start(3, seed(1, 2, 3))
		w.pass(time.Second)
		p := w.allocate(b, "x")
		w.kill(name(2))
		w.pass(time.Minute)
		_, err := a.TakeOver(w.within(time.Minute), name(2))
		require.NoError(t, err)
		require.NoError(t, a.Claim(w.within(time.Minute), "thief", p))
		w.pass(time.Minute)
		b = w.start(2, seed(1, 2, 3))
		w.pass(time.Minute)
		require.Len(t, b.Status().Strays, 1)
		w.kill(name(1))
		w.pass(time.Minute)
		n, err := b.TakeOver(w.within(time.Minute), name(1))
		require.NoError(t, err)
		require.EqualValues(t, 128+63, n)
		require.Empty(t, b.Status().Strays)
		w.pass(time.Minute)
		w.requireOneRing()
		require.EqualValues(t, 192+32, c.Status().Peers[0].IPs, "with the spare addresses from host3")
	})
}

func TestStoredRingConfirmedByTimeout(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.start(1, seed(1, 2))
		w.pass(time.Second)
		w.kill(name(1))
		a := w.start(1, seed(1, 2))
		begun := time.Now()
		w.allocate(a, "x") // the other peer is down: it need not be waited for
		require.LessOrEqual(t, time.Since(begun), 10*time.Second)
	})
}

// TestTakenOverPeerReturnsToDuplicate: an address was allocated again while its peer was away. Both sides keep it, and it is
// reported.
func TestTakenOverPeerReturnsToDuplicate(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		w.pass(time.Second)
		p := w.allocate(b, "x")
		w.kill(name(2))
		w.pass(time.Minute)
		_, err := a.TakeOver(w.within(time.Minute), name(2))
		require.NoError(t, err)
		require.NoError(t, a.Claim(w.within(time.Minute), "thief", p))
		b = w.start(2, seed(1, 2))
		w.pass(time.Minute)
		require.Empty(t, b.Status().Disputes, "the piece is given up")
		require.Equal(t, []ipam.Stray{{Owner: "x", Addr: p.Addr(), Peer: name(1), Denied: true}}, b.Status().Strays)
		require.Equal(t, p, w.allocate(b, "x"), "what is in use is served on")
		require.NoError(t, a.FreeAll(w.within(time.Minute), "thief"))
		w.eventually(2*time.Minute, "settled after the other let go", func() bool { return len(b.Status().Strays) == 0 })
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

func TestRestartKeepsAddresses(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, consensus(2)), w.start(2, consensus(2))
		got := make(map[string]netip.Prefix)
		for i := range 20 {
			got[fmt.Sprint("a", i)], got[fmt.Sprint("b", i)] = w.allocate(a, fmt.Sprint("a", i)), w.allocate(b, fmt.Sprint("b", i))
		}
		w.kill(name(1))
		w.kill(name(2))
		a, b = w.start(1, consensus(2)), w.start(2, consensus(2))
		for owner, p := range got {
			n := map[byte]*node{'a': a, 'b': b}[owner[0]]
			require.Equal(t, []netip.Prefix{p}, n.Lookup(owner, netip.Prefix{}))
			require.Equal(t, p, w.allocate(n, owner))
		}
		w.allocate(a, "new")
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

func TestStoreLost(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, consensus(2)), w.start(2, consensus(2))
		w.allocate(a, "x")
		p := w.allocate(b, "x")
		w.pass(time.Minute)
		w.kill(name(2))
		delete(w.stores, name(2))
		b = w.start(2, func(c *ipam.Config) {
			c.Bootstrap, c.Adopt = ipam.Consensus(2), []ipam.Holding{{Owner: "x", Addr: p}} // its container still runs
		})
		require.NotEqual(t, p, w.allocate(b, "y"))
		require.Equal(t, p, w.allocate(b, "x"))
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

// TestRestartAnnouncesStoredRing: the ring that a peer announces after a start is the stored one. Otherwise it would take its
// own announcement for a sign of a duplicate after the next crash.
func TestRestartAnnouncesStoredRing(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, seed(1, 2))
		for i := range 60 {
			w.allocate(a, fmt.Sprint(i))
		}
		w.pass(time.Minute) // until it reports its free addresses
		before := a.Status().Entries
		w.kill(name(1))
		require.Equal(t, before, w.start(1, seed(1, 2)).Status().Entries)
	})
}

// TestAllocateAfterTakeOver: a peer without space of its own allocates soon after a takeover, since no other peer uses an address
// there.
func TestAllocateAfterTakeOver(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(3)), w.start(2, seed(3))
		w.start(3, seed(3))
		w.pass(10 * time.Second)
		w.kill(name(3))
		w.pass(time.Minute)
		_, err := a.TakeOver(w.within(time.Minute), name(3))
		require.NoError(t, err)
		for _, x := range []*node{a, b} {
			_, err = x.Allocate(w.within(time.Second), "x", netip.Prefix{})
			require.NoError(t, err)
		}
	})
}

// TestSeedAfterRelease: a seed that was reset and starts again does not allocate the addresses that others have got since.
func TestSeedAfterRelease(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		w.pass(5 * time.Second)
		require.NoError(t, a.Release(w.within(time.Minute)))
		w.pass(5 * time.Second)
		w.kill(name(1))
		delete(w.stores, name(1))
		w.allocate(b, "x")
		a = w.start(1, func(c *ipam.Config) {
			seed(1, 2)(c)
			c.Targets = func() int { return 1 }
		})
		w.allocate(a, "y")
		w.requireNoDouble()
	})
}
