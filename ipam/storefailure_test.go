package ipam_test

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// holdings lists what the store of p has.
func (w *world) holdings(p peer.Name) []ipam.Holding {
	saved, err := w.stores[p].Load()
	require.NoError(w.t, err)
	return saved.Holdings
}

// TestFailedAnonymousAllocationIsFreed: an anonymous allocation that cannot be stored leaves no address behind, since no
// caller could free it. A named one stays, for a repeated call.
func TestFailedAnonymousAllocationIsFreed(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a := w.start(1, nil)
		w.allocate(a, "x")
		w.stores[a.name].Fail(errors.New("disk full"))
		for range 50 {
			_, err := a.Allocate(w.within(time.Second), ipam.Anonymous, netip.Prefix{})
			require.ErrorIs(t, err, ipam.ErrStore)
		}
		_, err := a.Allocate(w.within(time.Second), "y", netip.Prefix{})
		require.ErrorIs(t, err, ipam.ErrStore)
		w.stores[a.name].Fail(nil)
		y := w.allocate(a, "y")
		w.pass(time.Minute)
		require.Len(t, a.Owners(), 2)
		require.Len(t, w.holdings(a.name), 2)
		require.Equal(t, ipam.Holding{Owner: "y", Addr: y}, w.holdings(a.name)[1])
		require.EqualValues(t, 254, a.Status().FreeIPs)
	})
}

// heldStore commits nothing while the token is out.
type heldStore struct {
	ipam.Store
	token chan struct{}
}

func (s *heldStore) Commit(c ipam.Change) error {
	<-s.token
	defer func() { s.token <- struct{}{} }()
	return s.Store.Commit(c)
}

// TestCancelledAnonymousAllocationIsFreed: an anonymous allocation is cancelled while it is being stored: the address goes to
// a waiting call.
func TestCancelledAnonymousAllocationIsFreed(t *testing.T) {
	inWorld(t, "10.32.0.0/30", gossiptest.Config{}, func(t *testing.T, w *world) {
		s := &heldStore{token: make(chan struct{}, 1)}
		s.token <- struct{}{}
		a := w.start(1, func(c *ipam.Config) { s.Store, c.Store = c.Store, s })
		w.allocate(a, "x")
		<-s.token
		gone, ctx := make(chan error, 1), w.within(time.Second)
		go func() { _, err := a.Allocate(ctx, ipam.Anonymous, netip.Prefix{}); gone <- err }()
		w.pass(100 * time.Millisecond)
		next, ctx := make(chan error, 1), w.within(time.Minute)
		go func() { _, err := a.Allocate(ctx, "next", netip.Prefix{}); next <- err }()
		require.ErrorIs(t, <-gone, context.DeadlineExceeded)
		s.token <- struct{}{}
		require.NoError(t, <-next, "both addresses were given out")
		w.pass(time.Minute)
		require.Len(t, w.holdings(a.name), 2)
		require.Equal(t, "next", w.holdings(a.name)[1].Owner)
	})
}

// TestBootstrapAfterDelay: a cluster runs for longer than the reclaim delay without a ring. The addresses that are allocated
// then need no verification.
func TestBootstrapAfterDelay(t *testing.T) {
	for what, early := range map[string]int{"idle": 3, "waiting": 1} {
		inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
			start := func(i int) *node {
				return w.start(i, func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Consensus(3), 10*time.Minute })
			}
			for i := range early {
				start(i + 1)
			}
			first, got := w.nodes[name(1)], make(chan netip.Prefix, 1)
			if early == 1 {
				ctx := w.within(24 * time.Hour)
				go func() { p, _ := first.Allocate(ctx, "x", netip.Prefix{}); got <- p }()
			}
			w.pass(time.Hour)
			for i := early; i < 3; i++ {
				start(i + 1)
			}
			if early == 3 {
				got <- w.allocate(first, "x")
			}
			x := <-got
			for range 60 {
				require.Equal(t, []netip.Prefix{x}, first.Lookup("x", netip.Prefix{}), what)
				for _, n := range w.sorted() {
					require.Empty(t, n.Status().InDoubt, what)
					require.False(t, early == 3 && (n.Status().Fenced || n.Status().CutOff), what)
				}
				w.pass(time.Second)
			}
			for _, n := range w.sorted() {
				require.Equal(t, "ready", n.Status().State)
			}
			w.requireOneRing()
		})
	}
}

// TestFindUnreachableRival: Find knows a rival that owns nothing by our ring, so that an operator can take it over.
func TestFindUnreachableRival(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{Delay: 2 * time.Second}, func(t *testing.T, w *world) {
		first := func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Consensus(1), 10*time.Minute }
		a := w.start(1, first)
		w.allocate(a, "x")
		claimant := w.start(2, func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Observer(), 10*time.Minute })
		w.pass(time.Minute)
		w.kill(a.name)
		w.pass(time.Minute)
		_, err := claimant.TakeOver(w.within(time.Minute), a.name)
		require.NoError(t, err)
		a = w.start(1, first)
		w.eventually(time.Minute, "in dispute", func() bool { return len(a.Status().Disputes) > 0 })
		w.kill(claimant.name)
		w.pass(2 * time.Hour)
		for _, text := range []string{claimant.name.String(), "host2"} {
			who, ok, err := a.Find(text)
			require.NoError(t, err)
			require.True(t, ok, text)
			require.Equal(t, claimant.name, who)
		}
		_, err = a.TakeOver(w.within(time.Minute), claimant.name)
		require.NoError(t, err)
		require.Empty(t, a.Status().Disputes)
		require.EqualValues(t, 255, a.Status().FreeIPs)
		_, ok, err := a.Find(claimant.name.String())
		require.NoError(t, err)
		require.False(t, ok, "not any more")
	})
}

// A proposer asks all peers for their rings, but waits only briefly for a peer without a vote.
func TestSilentPeerDoesNotBlockReclaim(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n := four(w)
		hung := w.start(5, func(c *ipam.Config) { c.Bootstrap, c.ReclaimAfter = ipam.Observer(), 10*time.Minute })
		w.pass(time.Minute)
		delete(w.nodes, hung.name) // its host is in the mesh, and its allocator does nothing
		hung.cancel()
		require.NoError(t, <-hung.done)
		defer hung.carry.Crash()
		w.kill(name(4))
		w.pass(15 * time.Minute)
		require.Empty(t, n[0].Status().ReclaimOff)
		require.Len(t, n[0].Status().Peers, 3)
		w.requireOneRing()
	})
}

// TestRestartWithoutStoreInPartition: a program that stores nothing restarts on the smaller side of a partition. The hosts there still know
// when they last reached a majority, and go on granting ranges.
func TestRestartWithoutStoreInPartition(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		for i := range 3 {
			w.start(i+1, seed(1, 2, 3))
		}
		program := func() *node {
			return w.start(4, func(c *ipam.Config) { c.Bootstrap, c.Store = ipam.Observer(), ipam.NoStore() })
		}
		w.pass(time.Second)
		require.NoError(t, program().Claim(w.within(time.Minute), "program", netip.MustParsePrefix("10.32.0.200/24")))
		w.pass(time.Hour)
		w.bus.Partition([]peer.Name{name(3), name(4)})
		w.stop(name(4))
		program()
		w.pass(15 * time.Minute)
		require.True(t, w.nodes[name(4)].Status().CutOff)
		require.False(t, w.nodes[name(3)].Status().CutOff)
	})
}
