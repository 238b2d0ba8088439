package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
)

// disasters is the table of faults of a recovery. Each function returns with all hosts running and
// all links repaired.
var disasters = []action[*recovery]{
	{3, loseDisk},
	{3, blackout},
	{2, longOutage},
	{2, longPartition},
}

// loseDisk restores or reinstalls a host while the other hosts keep running.
func loseDisk(r *recovery, sc scene) {
	r.powerOff(sc.host)
	r.operate(sc, 2)
	if sc.chance(0.3) {
		r.removePeer(sc, sc.other, sc.host)
	}

	r.replaceDisk(sc)
	r.powerOn(sc.host)
	r.operate(sc, 3)
}

// blackout powers all hosts off. One host loses its disk, and is the first to start.
func blackout(r *recovery, sc scene) {
	for _, h := range r.hosts {
		r.powerOff(h)
	}
	r.replaceDisk(sc)
	r.powerOn(sc.host)

	time.Sleep(sc.scale(time.Second, 2*reclaimDelay))
	if sc.chance(0.3) {
		r.removePeer(sc, sc.host, sc.other)
	}
	r.operate(sc, 5)

	// A lone host costs little, so it can outlast the timeouts of ten minutes too.
	if sc.chance(0.25) {
		time.Sleep(12 * time.Minute)
	}

	for _, h := range r.othersThan(sc.host) {
		r.powerOn(h)
		r.operate(sc, 1)
	}
}

// longOutage keeps a host off until its ranges may have been reclaimed.
func longOutage(r *recovery, sc scene) {
	r.powerOff(sc.host)
	r.outlastReclaim(sc, sc.host)
	r.operate(sc, 6)
	r.checkReachable(r.othersThan(sc.host))

	if sc.chance(0.3) {
		r.replaceDisk(sc)
	}
	r.powerOn(sc.host)
	r.operate(sc, 2)
}

// longPartition divides the cluster for longer than the reclaim delay. Users work on both sides.
func longPartition(r *recovery, sc scene) {
	side, rest := r.chooseSides(sc)
	defer r.separate(side, rest)()

	r.outlastReclaim(sc, side...)
	if sc.chance(0.3) {
		r.removePeer(sc, sc.host, pick(sc.dice, rest))
	}
	r.operate(sc, 8)

	r.checkReachable(side)
	r.checkReachable(rest)
}

// chooseSides divides the hosts into the scene's host, sometimes with a second host, and the rest.
func (r *recovery) chooseSides(sc scene) (side, rest []*host) {
	side = []*host{sc.host}
	if len(r.hosts) > 3 && sc.chance(0.5) {
		side = append(side, sc.other)
	}
	return side, slices.DeleteFunc(slices.Clone(r.hosts), func(h *host) bool { return slices.Contains(side, h) })
}

// separate blocks all traffic between two groups of hosts until repair is called.
func (r *recovery) separate(side, rest []*host) (repair func()) {
	r.history.note("separate %v from %v", side, rest)
	r.separated = true

	var repairs []func()
	for _, a := range side {
		for _, b := range rest {
			repairs = append(repairs,
				r.network.Block(simhost.TCP, a.Host, b.Host),
				r.network.Block(simhost.UDP, a.Host, b.Host),
				r.network.Block(simhost.UDP, b.Host, a.Host),
			)
		}
	}

	return func() {
		for _, unblock := range repairs {
			unblock()
		}
		r.separated = false
		r.history.note("repair the network")
	}
}

// outlastReclaim waits until the mesh has dropped some silent hosts, which takes up to a minute,
// and then for the reclaim delay.
func (r *recovery) outlastReclaim(sc scene, absent ...*host) {
	r.noteMishap(reclaimed, absent...)
	time.Sleep(time.Minute + reclaimDelay + sc.duration(20*time.Second))
}

// removePeer runs rmpeer, for one host or for all unreachable hosts. The operator is mistaken,
// because every host returns.
func (r *recovery) removePeer(sc scene, on, gone *host) {
	if sc.chance(0.5) {
		r.noteMishap(removedPeer, gone)
		r.call(on, "rmpeer "+gone.Name, func(ctx context.Context, n *node.Node) error {
			_, err := n.Parts().IPAM.TakeOver(ctx, gone.peer)
			return err
		})
		return
	}

	r.noteMishap(removedPeer, r.othersThan(on)...)
	r.call(on, "rmpeer --unreachable", func(ctx context.Context, n *node.Node) error {
		_, err := n.Parts().IPAM.TakeOverUnreachable(ctx)
		return err
	})
}

// powerOff kills the daemon first, so that the other hosts notice at once.
func (r *recovery) powerOff(h *host) {
	r.history.note("power off %s", h)
	r.must(h.Kill(), "kill", h)
	time.Sleep(10 * r.delay)
	r.must(h.PowerOff(), "power off", h)
}

func (r *recovery) powerOn(h *host) {
	r.history.note("boot and start %s", h)
	h.PowerOn()
	r.startDaemon(h)

	if h.Node() == nil {
		r.t.Fatal(r.history.report())
	}
}
