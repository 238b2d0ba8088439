package attach

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/syncmap"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/ipam/network"
)

const (
	// retryInterval is the delay before the reconciler looks again at a workload that a request had locked,
	// or at a closed device. The kernel does not report when a hypervisor closes a device that is down.
	retryInterval = time.Second
	// departedTime is how long the record of a workload stays after the workload has left. It must outlast
	// the request on the next host, which gives the workload back if it fails.
	departedTime = time.Hour
	// exitTime is how long a hypervisor may take to exit after a migration.
	exitTime = time.Minute
)

// The reconciler makes the records follow the kernel and the clock. It visits a workload when its port has
// changed, and in the sweeps of its loop. Everything that enters a namespace, needs other hosts or calls
// Hooks.Check is left to the workload's job.
//
// It ignores devices without a record and addresses with an unknown owner, because they may belong to a
// previous installation of Weave Net.
type reconciler struct {
	m     *Manager
	loop  *repair.Loop
	group *repair.Group
	jobs  *jobs

	// These fields belong to the loop.
	listed    map[string]bool // the ports that existed when the current pass began, if it is a sweep
	timers    map[string]*time.Timer
	suspended map[string]bool         // the IDs whose ports were closed before their records could be locked
	networks  map[string]bool         // the IDs of the named networks whose members are not cut off
	unjoined  map[string]netip.Prefix // see adopt.Complete

	searches syncmap.Map // a search for each workload whose path is gone, by ID
}

func newReconciler(m *Manager) *reconciler {
	r := &reconciler{
		m:         m,
		loop:      repair.NewLoop(slog.New(slog.DiscardHandler)), // the host's loop logs the faults
		jobs:      &jobs{byID: map[string]*jobState{}, failed: map[string]error{}, wake: m.cfg.Host.WakeTasks},
		timers:    map[string]*time.Timer{},
		suspended: map[string]bool{},
		searches:  new(sync.Map),
	}

	r.loop.Prompt = true
	r.loop.Collect = func() { r.listed = nil }
	r.loop.Add("networks", r.followNetworks)
	r.group = r.loop.AddGroup("container", r.beginSweep, func(id string) repair.Task {
		return func(ctx context.Context) ([]string, error) { return nil, r.visit(ctx, id) }
	})
	return r
}

// Maintain makes the host pass the changes of its devices to m, and report the repairs and faults of attachments.
func (m *Manager) Maintain() {
	r, host := m.reconciler, m.cfg.Host
	host.ObserveDevices(func(name string) {
		if id, known := m.OfPort(name); known {
			r.mark(id)
		} else if name == "" {
			r.group.MarkAll()
			r.loop.Wake()
		}
	})
	host.Maintain("containers", func(context.Context) ([]string, error) { return r.jobs.takeRepairs(), nil })
	// A task backs off after an error. The errors of single attachments therefore have tasks that only report them.
	report := func(name string, faults func() error) {
		host.Maintain(name, func(context.Context) ([]string, error) { return nil, faults() })
	}
	report("ended containers", r.faults)
	report("interfaces", r.jobs.faults)
	report("services", m.Clients.Faults)
}

func (r *reconciler) run(ctx context.Context) {
	_ = r.loop.Run(ctx) // it returns nil
	for _, timer := range r.timers {
		timer.Stop()
	}
	r.jobs.stop()
}

// mark makes the loop visit an attachment soon.
func (r *reconciler) mark(id string) {
	r.group.Mark(id)
	r.loop.Wake()
}

// markAfter is like mark after a delay. It replaces an earlier delay.
func (r *reconciler) markAfter(id string, delay time.Duration) {
	if timer := r.timers[id]; timer != nil {
		timer.Reset(delay)
	} else {
		r.timers[id] = time.AfterFunc(delay, func() { r.mark(id) })
	}
}

// faults returns why some attachments could not be released.
func (r *reconciler) faults() error {
	if _, faults := r.loop.Status(); len(faults) > 0 {
		return errors.New(strings.Join(faults, "\n"))
	}
	return nil
}

// RegistryChanged tells m that networks may have been created or removed. It does not block.
func (m *Manager) RegistryChanged() {
	m.reconciler.loop.Poke()
	m.Directory.NetworksChanged()
}

// followNetworks marks the members of the networks that have come or gone, and records the members of the
// networks that have become known.
func (r *reconciler) followNetworks(ctx context.Context) ([]string, error) {
	if r.m.cfg.Networks == nil {
		return nil, nil
	}
	before := r.networks
	r.networks = map[string]bool{}
	for _, n := range r.m.cfg.Networks.List() {
		if r.m.cfg.Networks.Check(n.ID) == nil {
			r.networks[n.ID] = true
		}
	}

	r.markMembers(before, r.networks)
	r.markMembers(r.networks, before)
	if (len(before) == 0) != (len(r.networks) == 0) {
		r.m.cfg.Host.WakeTasks() // the ports of the default network may need filters
	}
	return nil, r.recordMembers(ctx)
}

// recordMembers adds the named network to the records that have lost it, once the peers have sent the network.
// Until then, such a workload gets the DNS records and the services of the default network.
func (r *reconciler) recordMembers(ctx context.Context) (err error) {
	for id, subnet := range r.unjoined {
		joined, arrived := r.m.cfg.Networks.Containing(subnet.Addr())
		if _, known := r.m.Get(id); known && !arrived {
			continue
		}

		failed := r.m.tryUpdate(ctx, id, func(att workload.Record) error {
			if !att.Phase.Forwards() || r.m.cfg.Host.Network(att.Port) != subnet {
				return nil
			}
			return r.m.do(ctx, att, workload.Join{Network: joined.Name, NetworkID: joined.ID})
		})
		if failed == nil {
			delete(r.unjoined, id)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// markMembers marks the members of the networks that are in one set of IDs, but not in another set.
func (r *reconciler) markMembers(ids, except map[string]bool) {
	for id := range ids {
		if except[id] {
			continue
		}
		for _, att := range lookup(r.m.Table, r.m.byNetwork, id) {
			r.group.Mark(att.ID)
		}
	}
}

// beginSweep returns the IDs of all attachments, including those to restore. It lists the ports, to save a request for each of them. If a port
// disappears in the meantime, the loop visits its attachment again.
func (r *reconciler) beginSweep() []string {
	ports, _ := r.m.cfg.Host.Ports() // visit asks the kernel about the ports that are missing
	r.listed = make(map[string]bool, len(ports))
	for _, port := range ports {
		r.listed[port] = true
	}
	_ = r.m.Gateways.Apply() // the host's own addresses may have changed; the host retries, and reports the error
	ids := r.m.ids()
	for _, record := range r.m.Directory.Workloads(r.m.Directory.IsHere) {
		if r.m.record(record.ID).Phase == workload.Absent {
			ids = append(ids, record.ID)
		}
	}
	return ids
}

// visit brings a record up to date, ends it if its time is over, and starts its job.
func (r *reconciler) visit(ctx context.Context, id string) error {
	att := r.m.record(id)
	if att.Phase == workload.Absent && !r.m.Directory.IsHere(r.m.Directory.Get(id)) {
		r.forget(id)
		return nil
	}

	err := errors.Join(r.observe(ctx, att), r.expire(ctx, id))
	if errors.Is(err, errLater) {
		r.markAfter(id, retryInterval)
		err = nil
	}
	if err != nil {
		r.jobs.wake()
	}

	r.jobs.start(ctx, id, func(ctx context.Context) ([]string, error) { return r.repair(ctx, id) })
	return err
}

// observe updates a record if the kernel or the networks disagree with it. It takes the lock only then,
// because a needless lock could make a request wait.
func (r *reconciler) observe(ctx context.Context, att workload.Record) error {
	observed := workload.Observe{
		Present: r.listed[att.Port] || r.m.machine.Present(att),
		CutOff:  r.m.isCutOff(att),
	}
	abandoned := att.Phase == workload.Pending && !r.m.Working(att.ID)
	if !abandoned && !isNews(att, observed) && !r.suspended[att.ID] {
		return nil
	}

	// The port must not stay open while a request has the lock.
	if observed.CutOff && observed.Present && !att.IsHost() {
		r.suspended[att.ID] = true
		if err := r.m.cfg.Host.Suspend(att.Port, true); err != nil {
			return fmt.Errorf("cut off %s: %w", att.ID, err)
		}
	}

	// The network may be back by the time the lock is free.
	return r.m.tryUpdate(ctx, att.ID, func(now workload.Record) error {
		if r.suspended[now.ID] && now.Phase.Forwards() && !isSuspended(now) {
			if err := r.m.cfg.Host.Suspend(now.Port, false); err != nil {
				return fmt.Errorf("reconnect %s: %w", now.ID, err)
			}
		}
		delete(r.suspended, now.ID)
		return nil
	})
}

// expire deletes a record without a device when its time is over, and removes a closed device when its
// hypervisor has let go.
func (r *reconciler) expire(ctx context.Context, id string) error {
	att := r.m.record(id)
	if att.Phase == workload.Closed {
		return r.removeClosed(ctx, att)
	}

	left, expires := r.timeLeft(att)
	if !expires {
		return nil
	}
	if left > 0 {
		r.markAfter(id, left)
		return nil
	}

	since := r.m.since(id)
	return r.m.tryUpdate(ctx, id, func(now workload.Record) error {
		if r.m.since(id) != since || now.Keep != att.Keep { // a request was faster
			return nil
		}
		if err := r.m.end(ctx, now, workload.Delete{}, false); err != nil {
			return fmt.Errorf("release container %s: %w", id, err)
		}

		if now.Phase == workload.Unplugged {
			r.m.cfg.Log.Info("container released", "attachment", id, "addresses", now.Addresses)
		}
		return nil
	})
}

// timeLeft returns how long a record stays, if it expires at all.
func (r *reconciler) timeLeft(att workload.Record) (left time.Duration, expires bool) {
	since := r.m.since(att.ID)

	switch {
	case att.Phase == workload.Departed:
		return time.Until(since.Add(departedTime)), true
	case att.Phase != workload.Unplugged || att.Keep || att.IsHost():
		return 0, false
	case errors.Is(r.m.checkNetwork(att), network.ErrRemoved): // it has nothing to come back to
		return 0, true
	}

	grace := r.m.cfg.Hooks.Linger(att, since) + r.m.cfg.Grace
	return time.Until(since.Add(grace)), true
}

func (r *reconciler) removeClosed(ctx context.Context, att workload.Record) error {
	if !r.m.machine.Held(att.Port) {
		return r.m.tryUpdate(ctx, att.ID, func(workload.Record) error { return nil }) // the refresh does it
	}

	// A hypervisor that stays for long is left to the sweeps.
	if time.Since(r.m.since(att.ID)) < exitTime {
		r.markAfter(att.ID, retryInterval)
	}
	return nil
}

// forget drops the timers and the job of a record that has been deleted.
func (r *reconciler) forget(id string) {
	if timer := r.timers[id]; timer != nil {
		timer.Stop()
	}
	delete(r.timers, id)
	delete(r.suspended, id)

	r.searches.Delete(id)
	r.m.changedMACs.Delete(id)
	r.jobs.drop(id)
}
