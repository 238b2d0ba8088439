package ipam_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// These tests are about who has a seat. The reclaim delay is ten minutes, so the settle time is 75 s.

// majorities returns the running hosts that have a majority.
func (w *world) majorities() (list []peer.Name) {
	for _, n := range w.sorted() {
		if n.Status().Majority {
			list = append(list, n.name)
		}
	}

	return list
}

// reinstall restarts a host with an empty store.
func (w *world) reinstall(i int) {
	w.kill(name(i))
	delete(w.stores, name(i))
	w.start(i, soon(joining))
}

func (w *world) removePeer(at, gone int) {
	w.t.Helper()

	_, err := w.nodes[name(at)].TakeOver(w.within(time.Minute), name(gone))
	require.NoError(w.t, err)
}

// afterADay is like soon, with the default reclaim delay of a node. The settle time is then ten minutes.
func afterADay(tweak func(*ipam.Config)) func(*ipam.Config) {
	return func(c *ipam.Config) {
		tweak(c)
		c.ReclaimAfter = 24 * time.Hour
	}
}

// withoutTargets is a host that was told of no other host.
func withoutTargets(*ipam.Config) {}

func TestNewClusterGetsItsCouncil(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(1)
		for i := 2; i <= 7; i++ {
			w.join(i)
		}

		w.pass(time.Minute)
		w.requireVoters(1, 2)

		w.pass(time.Minute)
		w.requireVoters(1, 2, 3, 4, 5)

		w.kill(name(1))
		w.kill(name(2))
		w.pass(20 * time.Second)
		w.requireVoters(3, 4, 5, 6, 7)
	})
}

func TestWorkersDoNotOutvotePermanentHosts(t *testing.T) {
	for what, test := range map[string]struct {
		permanent     int
		age, lifetime time.Duration // of the cluster, and of a worker
	}{
		"runners beside a new host":     {1, 0, 40 * time.Second},
		"workers beside one host":       {1, 10 * time.Minute, 8 * time.Minute},
		"workers beside two hosts":      {2, 10 * time.Minute, 4 * time.Minute},
		"long-lived beside three hosts": {3, 0, 12 * time.Minute},
	} {
		t.Run(what, func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				w.found(test.permanent)
				w.pass(test.age)

				for _, first := range []int{100, 200} {
					for i := range 4 {
						w.join(first + i)
					}
					w.pass(test.lifetime)

					for i := range 4 {
						w.kill(name(first + i))
					}
					w.pass(20 * time.Second)
				}

				w.pass(13 * time.Minute)
				w.requireAllReclaimed()
			})
		})
	}
}

func TestWorkersThatKeepTheirDisksEarnNoSeats(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(2)
		w.pass(10 * time.Minute)

		for range 2 {
			for i := range 4 {
				w.allocate(w.start(100+i, soon(joining)), "job")
			}
			w.pass(4 * time.Minute)

			for i := range 4 {
				w.stop(name(100 + i))
			}
			w.pass(6 * time.Minute)
		}
		require.Len(t, w.majorities(), 2)
	})
}

// The workers are senior to two of the three permanent hosts.
func TestSeatsGoToTheHostsThatEarnedThem(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(1)
		w.pass(10 * time.Minute)

		for day := range 5 {
			for i := range 4 {
				w.allocate(w.start(100+i, soon(joining)), "job")
			}
			w.pass(time.Minute)
			if day == 1 {
				w.join(2)
				w.join(3)
			}
			if day == 3 {
				w.stop(name(1))
				w.start(1, soon(seed(1)))
			}
			w.pass(3 * time.Minute)

			for i := range 4 {
				w.stop(name(100 + i))
			}
			w.pass(6 * time.Minute)
			require.Len(t, w.majorities(), len(w.nodes), "night %d", day)
		}

		w.requireVoters(1, 2, 3)
	})
}

func TestRunnersOfTheFirstDayVanishOneAtATime(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.allocate(w.start(1, afterADay(withoutTargets)), "job")
		w.pass(5 * time.Minute)
		for i := 2; i <= 3; i++ {
			w.allocate(w.start(i, afterADay(joining)), "job")
		}
		w.pass(30 * time.Minute)
		w.requireVoters(1, 2, 3)

		for i := 2; i <= 3; i++ {
			w.kill(name(i))
			w.pass(90 * time.Second)
		}
		w.requireVoters(1)
	})
}

func TestEstablishedVoterKeepsItsSeatForAReboot(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		for i := 1; i <= 3; i++ {
			w.start(i, afterADay(seed(1, 2, 3)))
		}
		w.pass(25 * time.Hour)

		w.kill(name(3))
		w.pass(9 * time.Minute)
		w.requireVoters(1, 2, 3)
	})
}

func TestSeatedRunnersVanishOneAtATime(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(5)
		for i := 2; i <= 5; i++ {
			w.kill(name(i))
			w.pass(100 * time.Second)
		}

		w.pass(13 * time.Minute)
		w.requireVoters(1)
		w.requireAllReclaimed()
	})
}

// TestShutdownHostByHost starts four of five hosts again. They have a majority, whichever host is missing.
func TestShutdownHostByHost(t *testing.T) {
	for _, order := range [][]int{{5, 4, 3, 2, 1}, {1, 2, 3, 4, 5}} {
		for _, missing := range order {
			t.Run(fmt.Sprint(order, missing), func(t *testing.T) {
				inCluster(t, func(t *testing.T, w *world) {
					w.found(5)
					for _, i := range order {
						w.stop(name(i))
						w.pass(20 * time.Second)
					}
					w.pass(time.Hour)

					for _, i := range order {
						if i != missing {
							w.start(i, soon(seed(1, 2, 3, 4, 5)))
						}
					}
					w.pass(25 * time.Second)
					require.Len(t, w.majorities(), 4)
				})
			})
		}
	}
}

// TestMostHostsDoNotWaitForTheLastVoter has a shutdown so slow that the last host ends up with the only vote.
func TestMostHostsDoNotWaitForTheLastVoter(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		for i := 3; i >= 1; i-- {
			w.stop(name(i))
			w.pass(2 * time.Minute)
		}
		w.pass(time.Hour)

		w.start(2, soon(seed(1, 2, 3)))
		n := w.start(3, soon(seed(1, 2, 3)))
		_, err := n.Allocate(w.within(40*time.Second), "web", netip.Prefix{})
		require.NoError(t, err)
		w.eventually(15*time.Second, "the majority is given up", func() bool { return n.Status().MajorityLost })

		w.start(1, soon(seed(1, 2, 3)))
		w.pass(time.Minute)
		w.requireVoters(1, 2, 3)
		w.requireAllReclaimed()
	})
}

func TestRemovalInPartitionLeavesOneMajority(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(5)
		w.bus.Partition([]peer.Name{name(1), name(2)})
		w.pass(time.Minute)

		w.kill(name(5))
		w.removePeer(1, 5)
		w.pass(2 * time.Minute)
		require.Equal(t, []peer.Name{name(3), name(4)}, w.majorities())

		w.bus.Heal()
		w.pass(time.Minute)
		w.requireVoters(1, 2, 3, 4)
		w.requireAllReclaimed()
	})
}

func TestRemovedVoterKeepsNoSeat(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		w.kill(name(1))
		w.pass(15 * time.Second)
		w.requireVoters(1, 2, 3)

		w.removePeer(3, 1)
		w.pass(15 * time.Second)
		w.requireVoters(2, 3)
	})
}

func TestRemovingEveryMissingHostOverridesLostMajority(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		w.join(4)
		w.pass(10 * time.Second)
		for i := 2; i <= 4; i++ {
			w.kill(name(i))
		}
		w.pass(10 * time.Second)

		w.removePeer(1, 2)
		w.removePeer(1, 3)
		w.pass(20 * time.Second)
		require.Empty(t, w.majorities(), "host 4 may have inherited the votes")

		w.removePeer(1, 4)
		w.requireVoters(1)
	})
}

func TestVoterWithoutRangesCanBeRemoved(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(2)
		w.start(3, soon(joining))
		w.pass(time.Minute)
		w.requireVoters(1, 2, 3)

		w.kill(name(2))
		w.kill(name(3))
		w.pass(2 * time.Minute)

		for _, text := range []string{"host3", name(3).String()} {
			found, ok, err := w.nodes[name(1)].Find(text)
			require.NoError(t, err)
			require.True(t, ok, text)
			require.Equal(t, name(3), found)
		}

		w.removePeer(1, 2)
		w.removePeer(1, 3)
		w.pass(20 * time.Second)
		w.requireVoters(1)

		_, ok, _ := w.nodes[name(1)].Find("host3")
		require.False(t, ok)
	})
}

// The founder has no targets, so after the loss of its disk it creates a ring and a roster again. It then
// reaches only host 6.
func TestReinstalledFounderIsNoSecondMajority(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.allocate(w.start(1, soon(withoutTargets)), "job")
		for i := 2; i <= 6; i++ {
			w.join(i)
		}
		w.pass(3 * time.Minute)
		w.requireVoters(1, 2, 3, 4, 5)

		w.kill(name(1))
		delete(w.stores, name(1))
		w.bus.Partition([]peer.Name{name(1)}, []peer.Name{name(6)})
		w.pass(time.Minute)

		w.allocate(w.start(1, soon(withoutTargets)), "job")
		w.pass(15 * time.Second)
		w.bus.Partition([]peer.Name{name(1), name(6)})
		w.pass(5 * time.Minute)
		require.Equal(t, []peer.Name{name(2), name(3), name(4), name(5)}, w.majorities())
	})
}

// TestReinstalledVoterIsNoSecondMajority has host 2 help to replace host 3, lose its disk, and then reach only host 3.
func TestReinstalledVoterIsNoSecondMajority(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		w.join(4)
		w.bus.Partition([]peer.Name{name(3)})
		w.pass(20 * time.Second)
		w.requireVoters(1, 2, 4)

		w.kill(name(2))
		delete(w.stores, name(2))
		w.bus.Heal()
		w.bus.Partition([]peer.Name{name(2), name(3)})

		for range 2 { // a restart does not end the abstention
			w.start(2, soon(joining))
			w.pass(time.Minute)
			require.Equal(t, []peer.Name{name(1), name(4)}, w.majorities())
			w.kill(name(2))
		}
	})
}

// The two hosts of a minority own most addresses, and lose their disks one after the other.
func TestReinstalledVotersDoNotWeighAddresses(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(2)
		for i := 3; i <= 5; i++ {
			w.start(i, soon(seed(1, 2)))
		}
		w.pass(3 * time.Minute)

		w.bus.Partition([]peer.Name{name(1), name(2)})
		for i := 1; i <= 2; i++ {
			w.reinstall(i)
			w.pass(time.Minute)
		}
		w.kill(name(1))
		w.start(1, soon(joining))

		w.pass(time.Minute)
		require.Equal(t, []peer.Name{name(3), name(4), name(5)}, w.majorities())
	})
}

func TestReinstalledVotersGetTheirVotesBack(t *testing.T) {
	for _, size := range []int{2, 3} {
		inCluster(t, func(t *testing.T, w *world) {
			w.found(size)
			for i := 1; i < size; i++ {
				w.reinstall(i)
			}

			w.pass(time.Minute)
			require.Len(t, w.majorities(), size)
			w.requireAllReclaimed()
		})
	}
}
