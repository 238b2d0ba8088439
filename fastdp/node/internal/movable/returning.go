package movable

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/waits"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
)

// While a host is away for a long time, an operator may force its movable workloads to other hosts. A
// second copy of a guest can destroy a shared disk, which is far worse than a duplicate address. These
// workloads therefore keep waiting for the other hosts after the allocator has begun to work alone.

// returnInterval is how often a waiting request reads the allocator's status, which causes no events.
const returnInterval = time.Second

// awaitReturn waits before a parked workload of this host resumes, for as long as the host is returning
// from a long absence. The caller must hold the lock of the workload's record.
func (d *Directory) awaitReturn(ctx context.Context, id string) error {
	mustWait := func() bool { return d.IsHere(d.Get(id)) && d.isReturning() }
	if !mustWait() {
		return nil
	}

	defer waits.Return.Begin(ctx)()
	defer d.listAsWaiting(id)()

	for mustWait() {
		if err := backoff.Sleep(ctx, returnInterval); err != nil {
			return err
		}
	}
	return nil
}

// isReturning reports whether this host was away for long, and has neither heard from a majority nor
// given the majority up. It gives up after ten minutes at most.
func (d *Directory) isReturning() bool {
	if d.cfg.Pools.V4 == nil {
		return false
	}

	status := d.cfg.Pools.V4.Status()
	if status.Released || status.MajorityLost {
		return false
	}
	return status.Fenced || status.CutOff
}

// listAsWaiting makes waitingWorkloads list a workload until end is called.
func (d *Directory) listAsWaiting(id string) (end func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waiting[id] = true

	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.waiting, id)
	}
}

// waitingWorkloads returns a problem for each request in awaitReturn.
func (d *Directory) waitingWorkloads() (list []problem.Problem) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for _, id := range slices.Sorted(maps.Keys(d.waiting)) {
		p := problem.WorkloadStranded.New(id, "the movable workload %s waits for other hosts, because it may have moved while this host was away", id)
		p.Remedy = "connect the other hosts, or wait for up to ten minutes; if the workload runs nowhere else, attach it with Request.Force"
		list = append(list, p)
	}
	return list
}
