package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overweave/overweave/fastdp/node"
)

const (
	// separationDelay is the reclaim delay of a separation. It is about the least delay with which a
	// host that boots alone stops waiting sooner than a host whose disk is lost.
	separationDelay = 4 * time.Minute

	// contestTimeout is enough for a host to get an address whose owner is reachable.
	contestTimeout = time.Second
)

// RunSeparation divides a cluster for almost the reclaim delay, while users work on both sides. All disks stay
// intact, so only a user who forces a running guest across the partition can cause a duplicate address.
// The results are as for [RunRecovery], but include the duplicates during the partition.
func RunSeparation(t *testing.T, seed uint64) (report string, duplicates map[Cause]int) {
	random := dice{rand.New(rand.NewPCG(seed, 2))}
	l := recoveryLayout(random, separationDelay)

	synctest.Test(t, func(t *testing.T) {
		r := newRecovery(t, l)
		r.begin(random)

		sc := r.anywhere(random)
		r.operate(sc, 8)
		r.workApart(sc)
		r.checkRound()

		report, duplicates = r.results()
	})
	return report, duplicates
}

// workApart separates the hosts until their leases have expired. Some hosts may be off meanwhile,
// and boot without the other side.
func (r *recovery) workApart(sc scene) {
	side, rest := r.chooseSides(sc)
	rebooted := pick(sc.dice, [][]*host{nil, side, side, rest, r.hosts})

	// The last request may take its whole timeout, and the contests take some seconds.
	end := time.Now().Add(separationDelay - requestTimeout - 15*time.Second)
	defer r.separate(side, rest)()

	for _, h := range rebooted {
		r.powerOff(h)
	}
	time.Sleep(separationDelay / 2)
	for _, h := range rebooted {
		r.powerOn(h)
	}

	for time.Now().Before(end) {
		r.operate(sc, 1)
		r.countDuplicates()
		time.Sleep(min(sc.duration(15*time.Second), time.Until(end)))
	}

	r.contest(sc, side, rest)
	r.contest(sc, rest, side)
	r.countDuplicates()
}

// contest lets each of some hosts ask for an address that is in use beyond the partition. A host avoids
// such addresses even in a range that it has wrongly reclaimed, so ordinary requests would seldom show that fault.
func (r *recovery) contest(sc scene, hosts, beyond []*host) {
	var used []node.Workload
	for _, h := range beyond {
		used = append(used, h.Node().Workloads()...)
	}

	// A movable guest may have been forced to this side, and detached here.
	used = slices.DeleteFunc(used, func(w node.Workload) bool { return len(w.Addresses) == 0 || w.Movable })
	if len(used) == 0 {
		return
	}

	for _, h := range hosts {
		w := pick(sc.dice, used)
		id := fmt.Sprint("box", r.workloads.nextNumber())
		h.AddNetNS(id)
		request := node.Request{ID: id, NetNS: id, Network: w.NetworkID, Addresses: []netip.Prefix{w.Addresses[0]}}

		r.call(h, "ask for the address of "+w.ID, func(ctx context.Context, n *node.Node) error {
			ctx, cancel := context.WithTimeout(ctx, contestTimeout)
			defer cancel()
			_, err := n.Attach(ctx, request)
			return err
		})
	}
}
