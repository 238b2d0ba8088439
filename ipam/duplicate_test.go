package ipam_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestOutdatedStore: a peer that runs with an old copy of its store notices it, and allocates nothing before it is up to
// date.
func TestOutdatedStore(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		w.allocate(a, "x")
		w.pass(time.Minute)
		copied, err := w.stores[b.name].Load()
		require.NoError(t, err)
		var grant netip.Prefix
		for i := range 140 { // more than half: some of it is a gift of the other
			grant = w.allocate(a, string(rune('A'+i)))
		}
		require.True(t, netip.MustParsePrefix("10.32.0.128/25").Contains(grant.Addr()))
		w.pass(time.Minute)
		w.killAndRestore(b.name, copied)
		b = w.start(2, seed(1, 2))
		w.pass(time.Second)
		require.True(t, b.Status().DuplicateName)
		require.Contains(t, b.Status().State, "outdated store")
		_, err = b.Allocate(w.within(time.Minute), "y", netip.Prefix{})
		require.Error(t, err)
		w.pass(5 * time.Minute)
		require.False(t, b.Status().DuplicateName, "it was the copy")
		w.allocate(b, "y")
		w.requireOneRing()
	})
}

// TestLostStore restarts a peer with an empty store. Its own tokens of the previous run are newer than
// its first ring, which is either the seeded ring or an outdated ring from a peer that was cut off.
func TestLostStore(t *testing.T) {
	for mode, bootstrap := range map[string]func(*ipam.Config){"seed": seed(1, 2, 3), "consensus": consensus(3)} {
		t.Run(mode, func(t *testing.T) {
			inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
				first, second := new(tap), new(tap)
				w.start(1, func(c *ipam.Config) { bootstrap(c); first.Bus, c.Bus = c.Bus, first })
				b := w.start(2, bootstrap)
				w.start(3, bootstrap)
				w.pass(time.Minute)
				used := w.allocate(b, "x")
				w.pass(time.Minute)
				outdated := first.receiver.State().Encode()[0]
				for i := range 60 {
					w.allocate(b, fmt.Sprint(i))
				}
				w.pass(time.Minute)

				w.kill(b.name)
				delete(w.stores, b.name)
				w.pass(10 * time.Second)
				b = w.start(2, func(c *ipam.Config) { bootstrap(c); second.Bus, c.Bus = c.Bus, second })
				_, err := second.receiver.OnGossip(outdated)
				require.NoError(t, err)
				for range 20 {
					w.pass(time.Second)
					require.False(t, b.Status().DuplicateName)
				}
				require.NoError(t, b.Claim(w.within(time.Minute), "x", used))
				require.NotEqual(t, used, w.allocate(b, "y"))
				w.pass(time.Minute)
				w.requireOneRing()
			})
		})
	}
}

// killAndRestore kills a peer, and replaces its store by an earlier copy.
func (w *world) killAndRestore(p peer.Name, saved ipam.Saved) {
	w.t.Helper()
	w.kill(p)
	w.stores[p] = new(ipam.MemStore)
	require.NoError(w.t, w.stores[p].Commit(ipam.Change{State: saved.State, Put: saved.Holdings}))
}

// backUpAndRestore has b, whose container "lost" has an address, run for another hour after a backup. Meanwhile a gets the address.
func (w *world) backUpAndRestore(a, b *node, lost netip.Prefix) {
	w.t.Helper()
	backup, err := w.stores[b.name].Load()
	require.NoError(w.t, err)
	require.NoError(w.t, b.FreeAll(w.within(time.Second), "lost"))
	require.NoError(w.t, a.Claim(w.within(time.Minute), "x", lost))
	w.pass(time.Hour)
	w.killAndRestore(b.name, backup)
}

// TestStoreFromBackup: a peer runs with a copy of its store that is an hour old. It loses the address that another peer has got since.
func TestStoreFromBackup(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		kept, lost := w.allocate(b, "kept"), w.allocate(b, "lost")
		w.backUpAndRestore(a, b, lost)
		b = w.start(2, seed(1, 2))
		w.pass(time.Minute)
		require.Equal(t, []ipam.Holding{{Owner: "lost", Addr: lost}}, b.Status().Lost)
		require.Equal(t, []ipam.Owned{{Owner: "kept", Addrs: []netip.Prefix{kept}}}, b.Owners())
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

// TestStoreFromBackupWithFirstAddress: since the backup was made, the peer has given away the address at which its range begins.
func TestStoreFromBackupWithFirstAddress(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b := w.start(1, seed(1, 2)), w.start(2, seed(1, 2))
		lost := w.allocate(b, "lost")
		w.allocate(b, "kept")
		w.pass(20 * time.Minute)
		w.backUpAndRestore(a, b, lost)
		w.start(2, seed(1, 2))
		w.pass(time.Hour)
		w.requireNoDouble()
	})
}

// TestTwoStoresFromBackup: two of three peers run with backups of one night, and meet each other first.
func TestTwoStoresFromBackup(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		a, b, _ := w.start(1, seed(1, 2, 3)), w.start(2, seed(1, 2, 3)), w.start(3, seed(1, 2, 3))
		w.allocate(b, "kept")
		lost := w.allocate(b, "lost")
		w.pass(time.Minute)
		backups := map[int]ipam.Saved{}
		for _, i := range []int{2, 3} {
			saved, err := w.stores[name(i)].Load()
			require.NoError(t, err)
			backups[i] = saved
		}
		require.NoError(t, b.FreeAll(w.within(time.Second), "lost"))
		require.NoError(t, a.Claim(w.within(time.Minute), "x", lost))
		w.pass(time.Hour)
		for i, saved := range backups {
			w.killAndRestore(name(i), saved)
		}
		w.bus.Partition([]peer.Name{name(2), name(3)})
		w.start(2, seed(1, 2, 3))
		w.start(3, seed(1, 2, 3))
		w.pass(2 * time.Second)
		w.bus.Heal()
		w.pass(time.Hour)
		w.requireNoDouble()
	})
}

// TestFounderWithoutStoreRestarts: a program that has founded a network, and stores nothing, starts again before the others have connected.
// Its tokens of the previous run are no sign of a duplicate, and other programs get addresses at once.
func TestFounderWithoutStoreRestarts(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		founder := func(c *ipam.Config) { c.Bootstrap, c.Store = ipam.Consensus(1), ipam.NoStore() }
		program := func(c *ipam.Config) { c.Bootstrap, c.Store = ipam.Observer(), ipam.NoStore() }
		w.allocate(w.start(1, founder), "x")
		require.NoError(t, w.start(2, program).Claim(w.within(time.Minute), "y", netip.MustParsePrefix("10.32.0.200/24")))
		w.stop(name(1))
		w.bus.Partition([]peer.Name{name(1)})
		w.allocate(w.start(1, founder), "x")
		w.bus.Heal()
		w.pass(time.Minute)
		require.NoError(t, w.start(3, program).Claim(w.within(time.Second), "z", netip.MustParsePrefix("10.32.0.100/24")))
		w.pass(time.Minute)
		w.requireOneRing()
	})
}

// TestFounderMeetsNewProgramFirst: the same, and a new program joins the founder before those that know its previous run connect.
func TestFounderMeetsNewProgramFirst(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		founder := func(c *ipam.Config) { c.Bootstrap, c.Store = ipam.Consensus(1), ipam.NoStore() }
		program := func(c *ipam.Config) { c.Bootstrap, c.Store = ipam.Observer(), ipam.NoStore() }
		claim := func(i int, last byte) {
			a := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, 0, last}), 24)
			require.NoError(t, w.start(i, program).Claim(w.within(3*time.Second), "p", a))
		}
		w.allocate(w.start(1, founder), "x")
		for i := range 5 {
			w.pass(10 * time.Second)
			claim(20+i, byte(200-2*i))
		}
		w.pass(time.Minute)
		w.stop(name(1))
		w.bus.Partition([]peer.Name{name(1), name(4)})
		w.allocate(w.start(1, founder), "x")
		claim(4, 50)
		w.pass(5 * time.Second)
		w.bus.Heal()
		w.pass(time.Minute)
		claim(5, 100)
	})
}

// tap is a bus that lets one hand messages to who joins it.
type tap struct {
	gossip.Bus
	receiver gossip.Receiver
}

func (p *tap) Join(channel string, r gossip.Receiver) (gossip.Sender, error) {
	p.receiver = r
	return p.Bus.Join(channel, r)
}

// tell hands the state of one peer to another, as gossip.
func (p *tap) tell(t *testing.T, to *tap) {
	_, err := to.receiver.OnGossip(p.receiver.State().Encode()[0])
	require.NoError(t, err)
}

// TestDuplicateName: a cloned machine runs under the same name. Neither copy allocates new addresses once they receive the
// ring of each other through a third peer.
func TestDuplicateName(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		third, there := new(tap), new(tap)
		w.start(1, func(c *ipam.Config) { seed(1, 2)(c); third.Bus, c.Bus = c.Bus, third })
		b := w.start(2, seed(1, 2))
		w.pass(time.Minute)
		there.Bus = gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: b.name, UID: 99})
		copied, err := ipam.New(ipam.Config{
			Bus: there, Universe: w.universe, Bootstrap: ipam.Seed(name(1), name(2)), Store: new(ipam.MemStore),
		})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- copied.Run(ctx) }()
		for i := range 100 { // much of what both have
			_, err := copied.Allocate(w.within(time.Second), string(rune('A'+i)), netip.Prefix{})
			require.NoError(t, err)
		}
		w.pass(10 * time.Second)
		there.tell(t, third)
		w.pass(time.Minute)
		require.True(t, b.Status().DuplicateName)
		third.tell(t, there)
		require.True(t, copied.Status().DuplicateName)
		for _, n := range []*ipam.Allocator{b.Allocator, copied} {
			_, err = n.Allocate(w.within(5*time.Second), "new", netip.Prefix{})
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		cancel()
		require.NoError(t, <-done)
	})
}
