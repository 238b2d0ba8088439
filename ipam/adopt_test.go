package ipam

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// single is a mesh of one peer.
type single struct{ allReachable }

func (single) Count() int { return 1 }

var web = Holding{"web", netip.MustParsePrefix("10.32.0.1/24")}

// adopter has found web in use, and will decide a vote alone.
func adopter(t *testing.T) *core {
	c := actor(t, 1, "10.32.0.0/24", Consensus(1))
	c.members = single{}
	c.requests.adopt([]Holding{web})
	require.Len(t, c.requests.waiting.claims, 1)
	return c
}

// TestAdoptedClaimedFirst: adopted addresses are claimed before any is allocated, also if a call before Run creates the ring.
func TestAdoptedClaimedFirst(t *testing.T) {
	for what, first := range map[string]func(*core) error{
		"allocate": func(c *core) error {
			_, _, err := c.requests.allocate("new", c.subnet, Preference{}, testTime)
			return err
		},
		"claim": func(c *core) error {
			_, err := c.requests.claim("new", netip.MustParsePrefix("10.32.0.9/24"), testTime)
			return err
		},
		"prime": func(c *core) error { c.boot.startVote(testTime); return nil },
	} {
		c := adopter(t)
		require.NoError(t, first(c), what)
		require.True(t, c.hasRing(), what)
		holder, _ := c.allocated.owner(web.Addr.Addr())
		require.Equal(t, "web", holder, what)
		require.Empty(t, c.requests.waiting.claims, what)
		got, _, err := c.requests.allocate("other", c.subnet, Preference{}, testTime)
		require.NoError(t, err, what)
		require.NotEqual(t, web.Addr, got, what)
	}
	c := adopter(t)
	_, err := c.requests.claim("thief", web.Addr, testTime)
	require.ErrorIs(t, err, ErrConflict)
}

// TestFreeAdopted: an adopted address is freed before there is a ring. It is not claimed later.
func TestFreeAdopted(t *testing.T) {
	c := adopter(t)
	c.requests.adopt([]Holding{{Anonymous, netip.MustParsePrefix("10.32.0.2/24")}})
	all := func(netip.Prefix) bool { return true }
	require.True(t, c.requests.freeAddrs(web.Owner, all))
	require.False(t, c.requests.freeAddrs(web.Owner, all))
	require.True(t, c.requests.freeAddrs("10.32.0.2", all))
	c.boot.startVote(testTime)
	require.True(t, c.hasRing())
	require.Empty(t, c.allocated.all())
}

// TestStoreForeignClaims: claims from outside the universe are stored before there is a ring. A store without a state, as
// earlier versions wrote it, can be opened too.
func TestStoreForeignClaims(t *testing.T) {
	foreign := Holding{"weave:expose", netip.MustParsePrefix("192.168.5.5/24")}
	open := func(t *testing.T, s Store) *Allocator {
		bus := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: p(1), UID: 1})
		a, err := New(Config{Bus: bus, Universe: netip.MustParsePrefix("10.32.0.0/24"), Bootstrap: Consensus(3), Store: s, Adopt: []Holding{foreign}})
		require.NoError(t, err)
		require.Equal(t, []Owned{{foreign.Owner, []netip.Prefix{foreign.Addr}}}, a.Owners())
		return a
	}
	synctest.Test(t, func(t *testing.T) {
		for what, stored := range map[string]Change{"new": {}, "of before": {Put: []Holding{foreign}}} {
			s := new(MemStore)
			require.NoError(t, s.Commit(stored))
			for range 3 {
				a := open(t, s)
				a.flush() // as Run does
				saved, err := s.Load()
				require.NoError(t, err)
				require.NotNil(t, saved.State, what)
				require.Equal(t, []Holding{foreign}, saved.Holdings, what)
			}
		}
	})
}

// TestRestartAnnouncesNewRound: a restart voids the proposal of the previous run, and tells the peers that have agreed to it.
func TestRestartAnnouncesNewRound(t *testing.T) {
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	c.promises.round = 5
	before := c.snapshot(nil)
	c.start(testTime)
	after := c.snapshot(before)
	require.True(t, c.dirty.state, "it is published with the first commit")
	require.NotSame(t, before, after)
	require.Equal(t, c.promises.round, after.state.Reclaim.Round)
	require.Greater(t, after.state.Reclaim.Round, before.state.Reclaim.Round)
}

// TestCollectionNeedsEachRing: a collection waits for the ring of each peer from that peer itself, and logs the peers that do
// not answer.
func TestCollectionNeedsEachRing(t *testing.T) {
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2), p(3)))
	over := func(done <-chan struct{}) bool {
		select {
		case <-done:
			return true
		default:
			return false
		}
	}
	done := c.takeover.collectRings([]peer.Name{p(2), p(3)}, testTime).done
	hear := func(from, copyOf peer.Name) {
		require.NoError(t, c.receive(from, wire.State{Ring: c.ring, CopyOf: copyOf}, testTime))
	}
	hear(p(3), p(3))
	hear(p(2), p(3))
	require.False(t, over(done))
	hear(p(2), p(2))
	require.True(t, over(done))

	log := listen(c)
	second := c.takeover.collectRings([]peer.Name{p(2), p(3), p(4)}, testTime)
	done = second.done
	c.takeover.noAnswer(p(4), testTime)
	hear(p(2), p(2))
	require.False(t, over(done))
	c.tick(testTime.Add(collectFor))
	require.True(t, over(done))
	c.takeover.warnOfMissingRings(named(second.silent))
	require.Contains(t, log.String(), "some peers did not send their ring")
	for i, silent := range map[int]bool{2: false, 3: true, 4: true} {
		require.Equal(t, silent, strings.Contains(log.String(), p(i).String()), "%d", i)
	}
}
