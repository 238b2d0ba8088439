package ipam_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// This file tests peers that work without the majority. Unless a test says otherwise, they have the
// default reclaim delay of a day, so a fence that is kept lasts for ten minutes.

// withClock returns the configuration of three seeds, for a peer whose clock is wrong.
func withClock(ahead time.Duration) func(*ipam.Config) {
	return func(c *ipam.Config) {
		seed(1, 2, 3)(c)
		c.Now = func() time.Time { return time.Now().Add(ahead) }
	}
}

// startThree starts three seeds that each have an address for "x", and lets them choose their voters.
func (w *world) startThree(config func(*ipam.Config)) (addrs map[int]netip.Prefix) {
	for i := 1; i <= 3; i++ {
		w.start(i, config)
	}

	addrs = map[int]netip.Prefix{}
	for i := 1; i <= 3; i++ {
		addrs[i] = w.allocate(w.nodes[name(i)], "x")
	}

	w.pass(time.Minute)
	return addrs
}

func (w *world) killAll() {
	for p := range w.nodes {
		w.kill(p)
	}
}

func TestHostBootsAlone(t *testing.T) {
	const year = 365 * 24 * time.Hour

	for what, test := range map[string]struct{ off, clockAhead time.Duration }{
		"night":                {off: 13 * time.Hour},
		"weekend":              {off: 62 * time.Hour},
		"clock an hour behind": {off: time.Minute, clockAhead: -time.Hour},
		"clock a year behind":  {off: time.Minute, clockAhead: -year},
		"clock a year ahead":   {off: time.Minute, clockAhead: year},
	} {
		for _, universe := range []string{"10.32.0.0/16", "fd00::/64"} {
			t.Run(what+" "+universe, func(t *testing.T) {
				inWorld(t, universe, gossiptest.Config{}, func(t *testing.T, w *world) {
					addrs := w.startThree(seed(1, 2, 3))
					w.killAll()
					w.pass(test.off)

					began := time.Now()
					n := w.start(3, withClock(test.clockAhead))
					require.Empty(t, verify(t, w, n, "x"))
					require.Equal(t, addrs[3], w.allocate(n, "x"))
					w.allocate(n, "new")
					require.LessOrEqual(t, time.Since(began), 30*time.Second)

					// The ranges count as unconfirmed, whatever the clock says.
					w.pass(time.Minute)
					require.True(t, n.Status().CutOff)
					require.False(t, n.Status().MajorityLost, "the other hosts may still be booting")

					w.start(1, seed(1, 2, 3))
					w.start(2, seed(1, 2, 3))
					w.pass(time.Minute)
					require.False(t, n.Status().CutOff)
					require.Len(t, n.Owners(), 2)
					w.requireOneRing()
				})
			})
		}
	}
}

// A restart neither skips the short wait, nor repeats it for ever on a host that has lost its cluster.
func TestRestartWhileAlone(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.startThree(seed(1, 2, 3))
		w.killAll()
		w.pass(13 * time.Hour)

		w.start(3, seed(1, 2, 3))
		w.pass(time.Minute)
		w.kill(name(3))
		n := w.start(3, seed(1, 2, 3))
		require.True(t, n.Status().Fenced)

		w.pass(11 * time.Minute)
		require.True(t, n.Status().MajorityLost)
		w.kill(name(3))
		require.False(t, w.start(3, seed(1, 2, 3)).Status().Fenced)
	})
}

// A host that has worked alone learns on contact which of its addresses another host has allocated.
func TestHostThatBootedAloneVerifiesOnContact(t *testing.T) {
	for _, clockAhead := range []time.Duration{0, -time.Hour} {
		inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
			addrs := w.startThree(soon(seed(1, 2, 3)))
			w.kill(name(3))
			w.pass(15 * time.Minute)
			require.NoError(t, w.nodes[name(1)].Claim(w.within(time.Minute), "other", addrs[3]))

			w.bus.Partition([]peer.Name{name(3)})
			n := w.start(3, soon(withClock(clockAhead)))
			require.Empty(t, verify(t, w, n, "x"))
			added := w.allocate(n, "new")

			w.bus.Heal()
			w.pass(time.Minute)
			require.Equal(t, []netip.Prefix{addrs[3]}, verify(t, w, n, "x"))
			require.Equal(t, added, w.allocate(n, "new"))
			w.requireOneRing()
		})
	}
}

func TestDoubtfulStoreKeepsItsFence(t *testing.T) {
	fiveSeeds := seed(1, 2, 3, 4, 5)

	for _, store := range []string{"lost", "stale"} {
		t.Run(store, func(t *testing.T) {
			inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
				for i := 1; i <= 5; i++ {
					w.start(i, fiveSeeds)
				}
				w.pass(time.Minute)

				var backup ipam.Saved
				if store == "stale" {
					backup, _ = w.stores[name(5)].Load()
				}
				w.allocate(w.nodes[name(5)], "x")
				w.pass(time.Minute)
				w.killAndRestore(name(5), backup)
				w.killAll()
				w.pass(13 * time.Hour)

				// Peer 4 is no majority, but its ring shows that the store is wrong.
				w.start(4, fiveSeeds)
				w.start(5, fiveSeeds)
				w.pass(time.Minute)
				require.False(t, w.nodes[name(4)].Status().Fenced)
				require.True(t, w.nodes[name(5)].Status().Fenced)

				w.killAll()
				n := w.start(5, fiveSeeds)
				w.pass(9 * time.Minute)
				require.True(t, n.Status().Fenced, "a restart has shortened the fence")

				w.pass(90 * time.Second)
				w.allocate(n, "new")

				// Once the host has worked with that store, the next morning is ordinary.
				w.killAll()
				w.pass(13 * time.Hour)
				w.allocate(w.start(5, fiveSeeds), "next")
			})
		})
	}
}

func TestVerifyDoesNotWaitForAbsentHeir(t *testing.T) {
	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		n, _ := eight(t, w)
		addr := n.Status().InDoubt[0].Addr

		began := time.Now()
		require.Empty(t, verify(t, w, n, "x"))
		require.LessOrEqual(t, time.Since(began), 15*time.Second)
		require.Equal(t, addr, w.allocate(n, "x"))

		w.bus.Heal()
		require.NoError(t, n.WaitLost(w.within(time.Minute), "x"))
		require.Equal(t, []netip.Prefix{addr}, verify(t, w, n, "x"))
		w.requireNoDouble()
	})
}

// The backup lists an address that its host has given away since, so only the new owner can tell.
func TestStaleStoreWaitsForAbsentOwner(t *testing.T) {
	inWorld(t, "10.32.0.0/16", gossiptest.Config{}, func(t *testing.T, w *world) {
		w.startThree(seed(1, 2, 3))
		lost := w.allocate(w.nodes[name(3)], "lost")
		w.backUpAndRestore(w.nodes[name(2)], w.nodes[name(3)], lost)
		w.kill(name(2))

		n := w.start(3, seed(1, 2, 3))
		verified := make(chan error)
		ctx := w.within(5 * time.Minute)
		go func() {
			_, err := n.Verify(ctx, "lost")
			verified <- err
		}()

		w.pass(4 * time.Minute)
		require.Len(t, n.Status().PendingClaims, 1)
		require.ErrorIs(t, <-verified, context.DeadlineExceeded)

		w.start(2, seed(1, 2, 3))
		require.Equal(t, []netip.Prefix{lost}, verify(t, w, n, "lost"))
	})
}

// Both sides allocate, free and give each other ranges for 20 hours, and the site reboots after its lease has
// expired. The subnet is small, so a range that passed to the other side would cause a duplicate.
func TestSidesWorkForTwentyHoursApart(t *testing.T) {
	labtest.Heavy(t)

	fiveSeeds := seed(1, 2, 3, 4, 5)
	site := []int{4, 5}

	inWorld(t, "10.32.0.0/24", gossiptest.Config{}, func(t *testing.T, w *world) {
		for i := 1; i <= 5; i++ {
			w.start(i, fiveSeeds)
		}
		w.pass(15 * time.Minute)
		w.bus.Partition([]peer.Name{name(4), name(5)})

		held := map[string]netip.Prefix{}
		for hour := 1; hour <= 20; hour++ {
			w.pass(time.Hour)

			if hour == 14 {
				for _, i := range site {
					w.kill(name(i))
				}
				for _, i := range site {
					w.start(i, fiveSeeds)
				}
			}

			// Host 5 outgrows its 32 addresses after the reboot, and gets a range from host 4.
			for _, i := range []int{1, 5} {
				n := w.nodes[name(i)]
				for k := range 3 {
					owner := fmt.Sprintf("%d/%d/%d", i, hour, k)
					held[owner] = w.allocate(n, owner)
				}

				exited := fmt.Sprintf("%d/%d/0", i, hour)
				require.NoError(t, n.FreeAll(w.within(time.Second), exited))
				delete(held, exited)
			}
			w.requireNoDouble()
		}

		// The majority uses every address that it can get.
		for {
			_, err := w.nodes[name(2)].Allocate(w.within(time.Minute), ipam.Anonymous, netip.Prefix{})
			if err != nil {
				require.ErrorIs(t, err, ipam.ErrExhausted)
				break
			}
		}
		w.requireNoDouble()

		w.bus.Heal()
		w.pass(2 * time.Minute)
		w.requireOneRing()

		for _, i := range []int{1, 5} {
			for _, o := range w.nodes[name(i)].Owners() {
				require.Equal(t, []netip.Prefix{held[o.Owner]}, o.Addrs)
				delete(held, o.Owner)
			}
		}
		require.Empty(t, held, "addresses were lost")
	})
}
