package ipam_test

import (
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// These tests are about hosts that come and go. The reclaim delay is ten minutes.

func inCluster(t *testing.T, f func(*testing.T, *world)) {
	t.Helper()
	inWorld(t, "10.32.0.0/12", gossiptest.Config{Seed: 1}, f)
}

// found starts the hosts 1 to n, and waits until they are the voters.
func (w *world) found(n int) {
	var list []int
	for i := range n {
		list = append(list, i+1)
	}
	for _, i := range list {
		w.start(i, soon(seed(list...)))
	}
	w.pass(20 * time.Second)
	w.requireVoters(list...)
}

// join starts a host that allocates an address within ten seconds.
func (w *world) join(i int, tweaks ...func(*ipam.Config)) *node {
	w.t.Helper()
	n := w.start(i, func(c *ipam.Config) {
		soon(joining)(c)
		for _, tweak := range tweaks {
			tweak(c)
		}
	})
	_, err := n.Allocate(w.within(10*time.Second), "job", netip.Prefix{})
	require.NoError(w.t, err, "host %d", i)
	return n
}

func observer(c *ipam.Config) { c.Bootstrap = ipam.Observer() }

func withoutReclaim(c *ipam.Config) { c.ReclaimAfter = -1 }

// requireVoters checks the voters, in the order of seniority, on the running hosts among them.
func (w *world) requireVoters(list ...int) {
	w.t.Helper()
	var want []peer.Name
	for _, i := range list {
		want = append(want, name(i))
	}
	for _, p := range want {
		if n := w.nodes[p]; n != nil {
			require.Equal(w.t, want, n.Status().Voters, "on %v", p)
		}
	}
}

// requireAllReclaimed checks that only running hosts own ranges.
func (w *world) requireAllReclaimed() {
	w.t.Helper()
	for _, n := range w.sorted() {
		s := n.Status()
		require.False(w.t, s.MajorityLost || s.CutOff || s.Fenced, "%v: %s", n.name, s.State)
		for _, p := range s.Peers {
			require.True(w.t, p.Reachable, "%v still owns ranges on %v: %s", p.Peer, n.name, s.ReclaimOff)
		}
	}
	w.requireNoDouble()
}

func TestAllHostsReplaced(t *testing.T) {
	for _, universe := range []string{"10.32.0.0/12", "fd00:1::/64"} {
		inWorld(t, universe, gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
			w.found(3)
			for i := 1; i <= 3; i++ {
				w.join(100 + i)
				w.kill(name(i))
				w.pass(20 * time.Second)
			}
			w.pass(13 * time.Minute)
			w.requireVoters(101, 102, 103)
			w.requireAllReclaimed()
		})
	}
}

// TestRunnersBesideOneHost has overlapping runners vanish one at a time. Their names are lower than the
// name of the permanent host, which restarts now and then.
func TestRunnersBesideOneHost(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		permanent := soon(consensus(1))
		w.allocate(w.start(500, permanent), "x")
		w.join(1)
		for i := 2; i < 25; i++ {
			w.join(i)
			w.pass(20 * time.Second)
			if i%10 == 0 {
				w.kill(name(500))
				w.pass(30 * time.Second)
				w.start(500, permanent)
				w.pass(20 * time.Second)
			}
			w.kill(name(i - 1))
			w.pass(20 * time.Second)
		}
		w.kill(name(24))
		w.pass(13 * time.Minute)
		w.requireAllReclaimed()
	})
}

func TestObserversVanishTogether(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(1)
		for i := 2; i < 6; i++ {
			w.join(i, observer)
		}
		w.pass(time.Minute)
		w.requireVoters(1)
		for i := 2; i < 6; i++ {
			w.kill(name(i))
		}
		w.pass(13 * time.Minute)
		w.requireAllReclaimed()
	})
}

func TestObserversFillVacancies(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		for i := 4; i <= 6; i++ {
			w.join(i, observer)
		}
		for i := 1; i <= 3; i++ {
			w.kill(name(i))
			w.pass(30 * time.Second)
		}
		w.requireVoters(4, 5, 6)
		w.pass(13 * time.Minute)
		w.requireAllReclaimed()
	})
}

// TestMostHostsLostAtOnce leaves one of three hosts. It goes on giving ranges to new hosts, which vanish
// too, and one call restores the cluster.
func TestMostHostsLostAtOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		survivor := w.nodes[name(3)]
		w.kill(name(1))
		w.kill(name(2))
		w.pass(30 * time.Second)
		require.False(t, survivor.Status().MajorityLost, "they may be restarting")
		w.pass(11 * time.Minute)
		require.True(t, survivor.Status().MajorityLost)
		require.True(t, survivor.Status().CutOff)
		for i := 10; i < 40; i++ { // halving would exhaust the survivor's 2^18 addresses
			require.True(t, w.join(i).Status().CutOff, "the recipient inherits the last contact")
			w.kill(name(i))
			w.pass(15 * time.Second)
		}
		w.join(50)
		require.Len(t, survivor.Status().Peers, 34, "a minority reclaims nothing")

		_, err := survivor.TakeOverUnreachable(w.within(time.Minute))
		require.NoError(t, err)
		w.pass(time.Minute)
		w.requireVoters(3, 50)
		w.requireAllReclaimed()
	})
}

func TestFencedHostDoesNotDonate(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		for i := 1; i <= 3; i++ {
			w.kill(name(i))
		}
		w.pass(time.Hour)
		returned := w.start(3, soon(seed(1, 2, 3)))
		_, err := w.start(4, soon(joining)).Allocate(w.within(20*time.Second), "x", netip.Prefix{})
		require.Error(t, err)
		require.True(t, returned.Status().Fenced)
		w.allocate(w.nodes[name(4)], "x") // the fence is abandoned after 25 s
	})
}

// TestFormerVotersAreNoMajority brings back two of three founders, apart from the current voters.
func TestFormerVotersAreNoMajority(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		for i := 1; i <= 2; i++ {
			w.kill(name(i))
			w.join(10 + i)
			w.pass(30 * time.Second)
		}
		w.bus.Partition([]peer.Name{name(1), name(2)})
		former := []*node{w.start(1, soon(seed(1, 2, 3))), w.start(2, soon(seed(1, 2, 3)))}
		w.pass(13 * time.Minute)
		for _, n := range former {
			require.True(t, n.Status().CutOff)
			require.Len(t, n.Status().Peers, 4, "the three founders and the first newcomer")
		}
		require.Len(t, w.nodes[name(3)].Status().Peers, 3)
	})
}

func TestMostVotersLeaveAtOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(5)
		w.kill(name(4))
		w.pass(time.Minute)
		for i := 1; i <= 3; i++ {
			require.NoError(t, w.nodes[name(i)].Release(w.within(time.Minute)))
		}
		w.pass(time.Second)
		for i := 1; i <= 3; i++ {
			w.stop(name(i))
		}
		w.pass(13 * time.Minute)
		w.requireVoters(5)
		w.requireAllReclaimed()
	})
}

func TestReclaimAcrossRestarts(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(4)
		w.kill(name(4))
		for range 4 {
			w.pass(4 * time.Minute)
			for i := 1; i <= 3; i++ {
				w.kill(name(i))
				w.start(i, soon(seed(1, 2, 3, 4)))
			}
		}
		w.pass(10 * time.Second)
		w.requireAllReclaimed()
	})
}

// TestShortLivedHosts keeps three hosts running, each for less than a third of the delay.
func TestShortLivedHosts(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		requireNoFence := func(r slog.Record) { assert.NotContains(t, r.Message, "offline", "a newcomer is fenced") }
		killed := make(map[peer.Name]time.Time)
		for i := 4; i < labtest.Size(t, 20, 100); i++ {
			n := w.join(i, func(c *ipam.Config) { c.Log = slog.New(logHandler(requireNoFence)) })
			w.kill(name(i - 3))
			killed[name(i-3)] = time.Now()
			w.pass(time.Minute)
			owns := make(map[peer.Name]bool)
			for _, p := range n.Status().Peers {
				owns[p.Peer] = true
			}
			for p, at := range killed {
				age := time.Since(at)
				require.False(t, owns[p] && age > 13*time.Minute, "%v was not reclaimed", p)
				require.False(t, !owns[p] && age < 10*time.Minute, "%v was reclaimed after %v", p, age)
			}
		}
	})
}

// TestBriefReturnRestartsTheDelay has a host return for half a minute, just before it would be reclaimed.
func TestBriefReturnRestartsTheDelay(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		w.kill(name(3))
		w.pass(9 * time.Minute)
		n := w.start(3, soon(seed(1, 2, 3)))
		w.pass(30 * time.Second)
		require.False(t, n.Status().Fenced)
		w.kill(name(3))
		w.pass(9 * time.Minute)
		require.Len(t, w.nodes[name(1)].Status().Peers, 3)
		w.pass(2 * time.Minute)
		w.requireAllReclaimed()
	})
}

// A voter that restarts with reclaiming disabled forgets the roster. The other voters must not wait for it.
func TestVotersDisableReclaimAndEnableItAgain(t *testing.T) {
	for _, hosts := range [][]int{{1}, {3}, {1, 2}, {1, 2, 3}} {
		t.Run(fmt.Sprint(hosts), func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				restart := func(delay time.Duration) {
					for _, i := range hosts {
						w.kill(name(i))
						w.start(i, func(c *ipam.Config) {
							seed(1, 2, 3)(c)
							c.ReclaimAfter = delay
						})
					}
				}

				w.found(3)
				restart(-1)
				w.pass(13 * time.Minute)
				w.requireAllReclaimed()
				for _, n := range w.sorted() {
					for _, i := range hosts {
						require.NotContains(t, n.Status().Voters, name(i))
					}
				}

				restart(10 * time.Minute)
				w.pass(time.Minute) // the hosts are fenced, because their leases were not renewed
				w.join(10)
				w.pass(time.Minute)
				w.kill(name(10))
				w.pass(13 * time.Minute)
				w.requireAllReclaimed()
				for _, n := range w.sorted() {
					require.Len(t, n.Status().Voters, 3)
				}
			})
		})
	}
}
