package ipam_test

import (
	"bytes"
	"encoding/gob"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// In these tests, the hosts 1 and 2 have run a trial. By its seeds, their ring would beat the ring of the
// working cluster, which the hosts 11 and 12 have founded.

// foundByVote starts hosts that create a ring and allocate an address each. It returns the seeds.
func (w *world) foundByVote(hosts ...int) []peer.Name {
	for _, i := range hosts {
		w.start(i, soon(joining))
	}
	w.pass(time.Second)

	for _, i := range hosts {
		w.allocate(w.nodes[name(i)], "job")
	}
	w.pass(2 * time.Minute)

	return w.nodes[name(hosts[0])].Status().Seeds
}

// requireRingKept checks for two minutes that no host leaves the ring with the given seeds, and that all
// hosts have that ring after five seconds.
func (w *world) requireRingKept(seeds []peer.Name) {
	w.t.Helper()

	arrived := make(map[peer.Name]bool)
	for began := time.Now(); time.Since(began) < 2*time.Minute; w.pass(500 * time.Millisecond) {
		for _, n := range w.sorted() {
			s := n.Status()
			if arrived[n.name] || time.Since(began) >= 5*time.Second {
				require.Equal(w.t, seeds, s.Seeds, "%v after %v", n.name, time.Since(began))
			}
			arrived[n.name] = slices.Equal(seeds, s.Seeds)
		}
	}
}

func TestHostOfAbandonedTrialJoins(t *testing.T) {
	endings := map[string]func(*world, *node){
		"uninstalled":  func(w *world, n *node) { require.NoError(w.t, n.FreeAll(w.within(time.Second), "job")) },
		"left":         func(w *world, n *node) { require.NoError(w.t, n.Release(w.within(time.Second))) },
		"switched off": func(*world, *node) {},
	}
	clusters := map[string]func(*world){
		"complete":     func(*world) {},
		"one host off": func(w *world) { w.stop(name(12)) },
		"founders vanished": func(w *world) {
			for _, i := range []int{11, 12} {
				w.join(i + 2)
				w.pass(time.Minute)
				w.kill(name(i))
			}
		},
		"one host restarted": func(w *world) {
			w.stop(name(12))
			w.stop(name(11))
			w.start(11, soon(joining))
		},
	}

	for ending, end := range endings {
		for cluster, prepare := range clusters {
			t.Run(ending+", "+cluster, func(t *testing.T) {
				inCluster(t, func(t *testing.T, w *world) {
					w.foundByVote(1, 2)
					for _, n := range w.sorted() {
						end(w, n)
						w.pass(time.Second)
						w.stop(n.name)
					}
					w.pass(time.Hour)

					seeds := w.foundByVote(11, 12)
					prepare(w)
					w.pass(30 * time.Second)

					for _, i := range []int{1, 2} {
						n := w.start(i, soon(joining))
						w.requireRingKept(seeds)
						w.allocate(n, "new")
					}
				})
			})
		}
	}
}

func TestHostsOfAbandonedTrialJoinTogether(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.foundByVote(1, 2)
		for _, n := range w.sorted() {
			require.NoError(t, n.FreeAll(w.within(time.Second), "job"))
			w.stop(n.name)
		}
		w.pass(time.Minute)

		seeds := w.foundByVote(11, 12)
		w.start(1, soon(joining))
		w.start(2, soon(joining))
		w.requireRingKept(seeds)
	})
}

func TestFewHostsOfLargerTrialJoin(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.foundByVote(1, 2, 3, 4, 5)
		for _, n := range w.sorted() {
			w.stop(n.name)
		}
		w.pass(time.Hour)

		seeds := w.foundByVote(11, 12)
		w.start(1, soon(joining))
		w.start(2, soon(joining))
		w.requireRingKept(seeds)
	})
}

// The trial has three hosts, and two of them return with their workloads.
func TestMostHostsOfTrialJoin(t *testing.T) {
	clusters := map[string]func(*world){
		"twice as large": func(w *world) {
			w.foundByVote(11, 12)
			w.join(13)
			w.join(14)
		},
		"workers have vanished": func(w *world) {
			w.foundByVote(11, 12, 13, 14)
			for i := 100; i < 106; i++ {
				w.join(i)
			}
			for i := 100; i < 106; i++ {
				w.kill(name(i))
			}
		},
	}

	for what, found := range clusters {
		t.Run(what, func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				w.foundByVote(1, 2, 3)
				for _, n := range w.sorted() {
					w.stop(n.name)
				}

				found(w)
				w.pass(time.Minute)
				seeds := w.nodes[name(11)].Status().Seeds

				w.start(1, soon(joining))
				w.start(2, soon(joining))
				w.requireRingKept(seeds)
			})
		})
	}
}

// A peer that does not reclaim goes by the seeds whatever the other hosts do, so they have to follow it.
func TestSeedsDecideBesideAPeerWithoutReclaim(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.bus.Partition([]peer.Name{name(1), name(2)})
		seeds := w.foundByVote(1, 2)

		w.foundByVote(11, 12)
		w.join(13)
		w.join(14, withoutReclaim)
		w.pass(time.Minute)

		w.bus.Heal()
		w.requireRingKept(seeds)
	})
}

func TestSingleHostKeepsRingAgainstTrial(t *testing.T) {
	free := func(w *world, i int) { require.NoError(w.t, w.nodes[name(i)].FreeAll(w.within(time.Second), "job")) }

	for what, test := range map[string]struct {
		end   func(*world)
		pause time.Duration
	}{
		"uninstalled":              {func(w *world) { free(w, 1) }, time.Minute},
		"beyond the reclaim delay": {func(*world) {}, time.Hour},
		"the other host has left": {func(w *world) {
			require.NoError(w.t, w.nodes[name(2)].Release(w.within(time.Second)))
			w.pass(time.Second)
			free(w, 1)
		}, time.Minute},
	} {
		t.Run(what, func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				w.foundByVote(1, 2)
				test.end(w)
				for _, n := range w.sorted() {
					w.stop(n.name)
				}
				w.pass(test.pause)

				w.allocate(w.start(11, nil), "job")
				w.pass(time.Minute)
				w.start(1, soon(joining))
				w.requireRingKept([]peer.Name{name(11)})
			})
		})
	}
}

// foundAlone starts host 1 without targets, and lets other hosts join it.
func (w *world) foundAlone(others ...int) {
	w.allocate(w.start(1, soon(withoutTargets)), "job")
	for _, i := range others {
		w.join(i)
	}
	w.pass(3 * time.Minute)
}

// Host 1 founds the trial, is wiped, and founds the working cluster, so both rings have the same seeds.
func TestTrialWithTheSameFounder(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.foundAlone(2, 3)
		for _, n := range w.sorted() {
			w.stop(n.name)
		}
		delete(w.stores, name(1))
		w.pass(time.Hour)

		w.foundAlone(11, 12)
		newcomer := w.start(2, soon(joining))
		w.pass(time.Minute)
		w.allocate(newcomer, "new")
		w.pass(time.Minute)

		w.requireVoters(1, 11, 12)
		for _, n := range w.sorted() {
			s := n.Status()
			require.Greater(t, s.FreeIPs, uint64(1000), "%v", n.name)
			require.Empty(t, s.Disputes, "%v", n.name)
			require.Len(t, s.Peers, 4, "host 3 must own nothing")
		}
	})
}

// After a power cut, the founder and another host are reinstalled and start first.
func TestClusterSurvivesItsReinstalledFounder(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.foundAlone(2, 3, 4)
		for _, n := range w.sorted() {
			w.stop(n.name)
		}
		delete(w.stores, name(1))
		delete(w.stores, name(2))
		w.pass(time.Minute)

		w.foundAlone(2)
		survivor := w.start(3, soon(joining))
		w.pass(time.Minute)

		isAbsentHost := func(e ipam.Entry) bool { return e.Peer == name(4) }
		require.True(t, slices.ContainsFunc(survivor.Status().Entries, isAbsentHost), "host 4 must keep its ranges")
	})
}

// The trial was so short that its founder still has the only counted vote.
func TestFounderOfShortTrialIsNoMajority(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.allocate(w.start(1, soon(withoutTargets)), "job")
		for i := 2; i <= 5; i++ {
			w.join(i)
		}
		w.pass(30 * time.Second)
		w.requireVoters(1, 2)
		for _, n := range w.sorted() {
			w.stop(n.name)
		}

		w.allocate(w.start(11, soon(withoutTargets)), "job")
		w.join(12)
		w.pass(time.Minute)

		w.start(1, soon(joining))
		w.start(4, soon(joining))
		w.requireRingKept([]peer.Name{name(11)})
	})
}

// The last host of the trial has been running all the time, and is cut off. The cluster is so young that it
// would inherit the last contact of a peer.
func TestRunningHostOfTrialJoins(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.bus.Partition([]peer.Name{name(1), name(2)})
		w.foundByVote(1, 2)
		w.kill(name(1))
		w.pass(8 * time.Minute)
		require.True(t, w.nodes[name(2)].Status().CutOff)

		first := w.start(11, soon(joining))
		w.join(12)
		w.pass(10 * time.Second)

		w.bus.Heal()
		for range 100 {
			w.pass(100 * time.Millisecond)
			require.False(t, first.Status().CutOff)
		}
		w.requireRingKept([]peer.Name{name(11), name(12)})
	})
}

func TestFirstHostAfterShutdownKeepsRing(t *testing.T) {
	for what, test := range map[string]struct {
		lone  int
		pause time.Duration
	}{
		"new host":         {1, 5 * time.Minute}, // after the reclaim delay, the cluster looks like a trial
		"reinstalled host": {11, time.Hour},
	} {
		lone, pause := test.lone, test.pause
		t.Run(what, func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				seeds := w.foundByVote(11, 12, 13)
				for _, n := range w.sorted() {
					if slices.Contains(seeds, name(lone)) { // otherwise an idle host looks like the rest of a trial
						require.NoError(t, n.FreeAll(w.within(time.Second), "job"))
					}
					w.stop(n.name)
				}
				w.pass(pause)

				w.stores[name(lone)] = new(ipam.MemStore)
				w.allocate(w.start(lone, nil), "job")
				w.pass(time.Minute)

				for _, i := range []int{12, 13} {
					w.start(i, soon(joining))
					w.requireRingKept(seeds)
				}
			})
		})
	}
}

// A host restarts with a new target in another cluster, and reaches that cluster before its own.
func TestRestartedHostJoinsTwoClusters(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.bus.Partition([]peer.Name{name(1), name(2)})
		seeds := w.foundByVote(1, 2)
		w.foundByVote(11, 12)

		w.stop(name(1))
		w.bus.Partition([]peer.Name{name(2)})
		w.pass(30 * time.Second)
		w.start(1, soon(joining))
		w.pass(time.Second)

		w.bus.Heal()
		w.requireRingKept(seeds)
	})
}

// A permanent host has reclaimed all its runners and has restarted, so it owns the whole ring.
func TestLastHostOfClusterKeepsRingAgainstTrial(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.foundByVote(1, 2)
		w.stop(name(1))
		w.stop(name(2))
		w.pass(time.Minute)

		w.allocate(w.start(11, soon(consensus(1))), "job")
		w.kill(w.join(12).name)
		w.pass(13 * time.Minute)
		w.stop(name(11))
		w.start(11, soon(consensus(1)))

		w.start(1, soon(joining))
		w.requireRingKept([]peer.Name{name(11)})
	})
}

// Three clusters of random sizes, some of whose hosts are off, idle or restarted, are connected at once.
func TestRandomClustersAgreeOnOneRing(t *testing.T) {
	for run := range uint64(labtest.Size(t, 3, 60)) {
		inWorld(t, "10.32.0.0/12", gossiptest.Config{Seed: run}, func(t *testing.T, w *world) {
			r := rand.New(rand.NewPCG(3, run))

			groups := make([][]peer.Name, 3)
			hosts := r.Perm(3 + r.IntN(8))
			for i, host := range hosts {
				groups[i%3] = append(groups[i%3], name(host))
			}
			w.bus.Partition(groups...)

			for _, host := range hosts {
				w.start(host, seededRand(int(run), host))
				w.pass(time.Second)
				if r.IntN(3) == 0 {
					w.allocate(w.nodes[name(host)], "job") // later hosts are no seeds
				}
			}
			for _, n := range w.sorted() {
				w.allocate(n, "job")
			}

			for _, host := range hosts[1:] {
				w.pass(3 * time.Second)
				if r.IntN(3) == 0 {
					require.NoError(t, w.nodes[name(host)].FreeAll(w.within(time.Second), "job"))
				}
				if r.IntN(2) == 0 {
					w.stop(name(host))
				}
			}
			w.pass(time.Minute)
			for _, host := range hosts {
				if w.nodes[name(host)] == nil && r.IntN(2) == 0 {
					w.start(host, nil)
				}
			}

			w.bus.Heal()
			history := make(map[peer.Name][]string)
			for range 300 {
				for _, n := range w.sorted() {
					history[n.name] = slices.Compact(append(history[n.name], fmt.Sprint(n.Status().Seeds)))
				}
				w.pass(200 * time.Millisecond)
			}

			winner := fmt.Sprint(w.sorted()[0].Status().Seeds)
			for p, rings := range history {
				require.Equal(t, len(rings)-1, slices.Index(rings, winner), "run %d, %v: %v", run, p, history)
			}
		})
	}
}

func TestTentativeRingIsAnnouncedOnceShared(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		hidden := func(i int) bool {
			var earlierRelease struct {
				Now  int64
				Ring *struct{ Seeds []peer.Name }
			}
			msg := w.nodes[name(i)].Receiver().State().Encode()[0]
			require.NoError(t, gob.NewDecoder(bytes.NewReader(msg)).Decode(&earlierRelease))
			return earlierRelease.Ring == nil
		}

		w.foundByVote(1, 2, 3)
		require.False(t, hidden(1))

		w.stop(name(2))
		w.stop(name(3))
		w.pass(time.Minute)
		require.True(t, hidden(1), "the last host")

		w.start(2, soon(joining))
		require.True(t, hidden(2), "a restarted host")
		w.pass(6 * time.Second)
		require.False(t, hidden(1) || hidden(2))

		w.start(3, soon(joining))
		w.pass(100 * time.Millisecond)
		require.False(t, hidden(3))
	})
}
