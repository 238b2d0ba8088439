package simulation

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/ipam/network"
)

const (
	recoveryRounds = 3

	// reclaimDelay is the least delay that the allocator accepts. Idle nodes cost CPU time too.
	reclaimDelay = time.Minute
)

// A recovery is a simulation of lost disks and long outages. It sends no frames, and takes one step
// at a time, so that it can tell which disk has which version of a record.
type recovery struct {
	*simulation
	t *testing.T

	disks   map[*host]disk
	backups map[*host][]backup

	// What the users have done.
	guests       []guest
	networks     []network.Network
	removed      map[string]bool // the IDs of guests and networks
	forcedApart  map[string]bool // the IDs of guests that were forced to a host during a partition
	listVersion  int
	refusedLists map[int]bool // by version

	separated  bool // the network is partitioned
	mishaps    []mishap
	firstSeen  map[holder]time.Time
	duplicates map[[2]holder]Cause
}

// RunRecovery simulates the disasters of a seed. The report is as for [Run]. It also counts the
// duplicate addresses that have outlasted a round, by their cause.
func RunRecovery(t *testing.T, seed uint64) (report string, duplicates map[Cause]int) {
	random := dice{rand.New(rand.NewPCG(seed, 1))}
	l := recoveryLayout(random, reclaimDelay)

	synctest.Test(t, func(t *testing.T) {
		r := newRecovery(t, l)
		r.run(random)

		report, duplicates = r.results()
	})
	return report, duplicates
}

func (r *recovery) results() (report string, duplicates map[Cause]int) {
	duplicates = map[Cause]int{}
	for _, cause := range r.duplicates {
		duplicates[cause]++
	}
	return r.history.report(), duplicates
}

func recoveryLayout(random dice, reclaimAfter time.Duration) layout {
	l := layout{delay: time.Millisecond, reclaimAfter: reclaimAfter}
	for range pick(random, []int{2, 3, 3, 3, 4}) {
		l.hosts = append(l.hosts, hostLayout{mode: hostnet.ModeBridge, rank: random.IntN(256)})
	}
	return l
}

func newRecovery(t *testing.T, l layout) *recovery {
	r := &recovery{
		simulation:   newSimulation(t, l),
		t:            t,
		disks:        map[*host]disk{},
		backups:      map[*host][]backup{},
		removed:      map[string]bool{},
		forcedApart:  map[string]bool{},
		refusedLists: map[int]bool{},
		firstSeen:    map[holder]time.Time{},
		duplicates:   map[[2]holder]Cause{},
	}
	r.history.logBefore = time.Hour // the cause of a loss may lie in any round

	for _, h := range r.hosts {
		r.disks[h] = newDisk()
	}
	return r
}

// begin forms the cluster, and declares a network and two guests.
func (r *recovery) begin(random dice) {
	r.await("the cluster forms", r.missingMembers)
	for _, declare := range []func(*recovery, scene){declareNetwork, keepGuest, keepGuest} {
		declare(r, r.anywhere(random))
	}
}

func (r *recovery) run(random dice) {
	r.begin(random)

	for round := 1; round <= recoveryRounds && !r.history.failed(); round++ {
		r.history.note("round %d", round)
		sc := r.anywhere(random)

		r.backUp(sc.host)
		r.operate(sc, 5)
		pickAction(random, disasters).run(r, sc)
		r.checkRound()
	}
}

// checkRound runs the checks for a cluster whose hosts all run, and whose links all work.
func (r *recovery) checkRound() {
	r.await("the cluster forms again", r.missingMembers)
	r.checkReachable(r.hosts)
	r.checkDuplicates()
}

func (r *recovery) anywhere(random dice) scene {
	return r.newScene(random.fork(), pick(random, r.hosts))
}

// operate lets users make some requests, often on the scene's host.
func (r *recovery) operate(sc scene, count int) {
	for range count {
		at := r.anywhere(sc.dice)
		if at.chance(0.3) {
			at.host = sc.host
		}

		operation := pickAction(at.dice, declarations)
		if at.host.Node() != nil {
			operation.run(r, at)
			time.Sleep(at.scale(10*time.Millisecond, time.Second))
			r.observeAddresses()
		}
	}
	r.readDisks()
}

func (r *recovery) missingMembers() (list []string) {
	for _, h := range r.hosts {
		if count := len(h.Node().Parts().Router.Members()); count != len(r.hosts) {
			list = append(list, fmt.Sprintf("%s has %d members", h, count))
		}
	}
	return list
}
