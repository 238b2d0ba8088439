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

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/engine/syncmap"
	"github.com/overweave/overweave/internal/host/repair"
)

// retryInterval is the delay before the reconciler looks again at an attachment that a request had locked.
const retryInterval = time.Second

// reconciler repairs the interfaces of attachments, and releases the attachments of containers that have exited.
// It visits an attachment when its port has changed, and in the sweeps of its loop. Everything that enters a
// namespace or calls Hooks.Check is left to the job of the attachment.
//
// It ignores devices without an attachment and addresses with an unknown owner, because they may belong to a
// previous installation of Weave Net.
type reconciler struct {
	m     *Manager
	loop  *repair.Loop
	group *repair.Group
	jobs  *jobs

	// These fields belong to the loop.
	listed     map[string]bool      // the ports that existed when the current pass began, if it is a sweep
	lost       map[string]time.Time // when the loss of each interface was detected, by ID
	timers     map[string]*time.Timer
	networks   map[string]bool         // the IDs of the named networks whose members are not cut off
	cutOff     map[string]bool         // by ID; see applyCutOff
	unrecorded map[string]netip.Prefix // by ID; see findUnrecorded

	searches syncmap.Map // a search for each attachment whose path is gone, by ID
}

func newReconciler(m *Manager) *reconciler {
	r := &reconciler{
		searches: new(sync.Map),
		m:        m, loop: repair.NewLoop(slog.New(slog.DiscardHandler)), // the host's loop logs the faults
		jobs: &jobs{byID: map[string]*jobState{}, failed: map[string]error{}, wake: m.cfg.Host.WakeTasks},
		lost: map[string]time.Time{}, timers: map[string]*time.Timer{}, cutOff: map[string]bool{},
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
			m.notifyInterface(id)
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
	report("services", m.Services.faults)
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
	m.Moves.Directory.NetworksChanged()
}

// followNetworks marks the members of the networks that have come or gone, and records the members of the
// networks that have become known.
func (r *reconciler) followNetworks(context.Context) ([]string, error) {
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
		r.m.cfg.Host.Wake() // the ports of the default network gain or lose their filters
	}
	return nil, r.recordMembers()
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
	_ = r.m.Moves.applyGateways() // the host's own addresses may have changed; the host retries, and reports the error
	ids := r.m.ids()
	for _, record := range r.m.Moves.Directory.Workloads(r.m.Moves.Directory.IsHere) {
		if _, known := r.m.Get(record.ID); !known {
			ids = append(ids, record.ID)
		}
	}
	return ids
}

// visit follows the interface of an attachment, and starts its job.
func (r *reconciler) visit(ctx context.Context, id string) (err error) {
	att, known := r.m.Get(id)
	if !known {
		r.forget(id)
		return r.restore(ctx, id)
	}
	present := r.listed[att.Port] || r.m.machine.Present(att)
	_, wasLost := r.lost[id]
	if !present || wasLost { // the kernel's notification may have been dropped
		r.m.notifyInterface(id)
	}
	switch {
	case att.IsHost(): // the host never exits
	case !present:
		err = r.release(ctx, att)
	case wasLost:
		r.withLock(att, func(att store.Attachment) {
			delete(r.lost, id)
			r.m.reconnect(att)
		})
		fallthrough
	case r.m.Services.lacks(att):
		r.m.Services.Refresh(id)
	}
	err = errors.Join(err, r.applyCutOff(att))
	r.jobs.start(ctx, id, func(ctx context.Context) ([]string, error) { return r.repair(ctx, id, present) })
	if err != nil {
		r.jobs.wake()
	}
	return err
}

// restore parks a movable workload here if its record names this host, for example after a reset.
func (r *reconciler) restore(ctx context.Context, id string) error {
	if d := r.m.Moves.Directory; !d.IsHere(d.Get(id)) {
		return nil
	}
	unlock, _ := r.m.tryLock("id " + id)
	if unlock == nil {
		r.markAfter(id, retryInterval)
		return nil
	}
	defer unlock()
	return r.m.Moves.settle(ctx, id)
}

// forget drops what the reconciler remembers about an attachment that has been deleted.
func (r *reconciler) forget(id string) {
	if timer := r.timers[id]; timer != nil {
		timer.Stop()
	}
	delete(r.timers, id)
	delete(r.lost, id)
	delete(r.cutOff, id)
	r.searches.Delete(id)
	r.jobs.drop(id)
}

// withLock is like Table.WithLock, but visits the attachment again later if a request has locked it.
func (r *reconciler) withLock(att store.Attachment, f func(store.Attachment)) {
	if !r.m.WithLock(att, f) {
		r.markAfter(att.ID, retryInterval)
	}
}

// release withdraws the names of an attachment whose interface has just disappeared, and ends the attachment when
// its grace period is over, unless it is kept.
func (r *reconciler) release(ctx context.Context, att store.Attachment) (err error) {
	if _, noticed := r.lost[att.ID]; !noticed {
		r.m.Services.Refresh(att.ID)
		r.withLock(att, func(att store.Attachment) {
			if r.m.machine.Present(att) {
				return
			}
			r.lost[att.ID] = time.Now()
			r.m.Names.Unregister(att.ID)
			r.m.Moves.unwatch(att.Port)
			r.m.Moves.saveAnswers(att)
			r.m.cfg.Rules.Remove(att.Port)
			r.m.cfg.Log.Info("container interface removed, names withdrawn",
				"attachment", att.ID, "port", att.Port, "names", att.Names, "addresses", att.Addresses, "grace", r.m.cfg.Grace)
		})
	}
	lost, noticed := r.lost[att.ID]
	if !noticed || att.Keep {
		return nil
	}
	if left := time.Until(lost.Add(r.m.cfg.Hooks.Linger(att, lost) + r.m.cfg.Grace)); left > 0 {
		r.markAfter(att.ID, left)
		return nil
	}
	r.withLock(att, func(att store.Attachment) {
		if att.Keep || r.m.machine.Present(att) {
			return
		}
		if err = r.m.End(ctx, att); err != nil {
			err = fmt.Errorf("release container %s: %w", att.ID, err)
			return
		}
		r.m.cfg.Log.Info("container released", "attachment", att.ID, "addresses", att.Addresses)
	})
	return err
}
