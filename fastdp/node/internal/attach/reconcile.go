package attach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/namespace"
)

// retryInterval is the delay before the reconciler looks again at attachments that a request had
// locked or that could not be removed completely.
const retryInterval = time.Second

// reconciler repairs the interfaces of attachments, and releases the attachments of containers that
// have exited. Its task runs in the host's repair loop, and leaves everything that enters a
// namespace or calls Hooks.Check to the job of the attachment.
type reconciler struct {
	m          *Manager
	last       review
	unreleased error       // why the last pass could not release some attachments
	timer      *time.Timer // triggers the next pass

	searches sync.Map // a search for each attachment whose path is gone, by ID
}

// A search looks for another path to the namespace of an attachment.
type search struct {
	of  namespace.Identity
	due time.Time // zero when it is done
}

// Tasks runs the repairs of the host; [hostnet.Host] implements it.
type Tasks interface {
	Maintain(name string, task func(context.Context) (repairs []string, err error))
	Wake()
}

// Maintain adds the tasks for the attachments of m to the host's reconciler. The addresses of a
// container stay reserved for the grace period after its interface has disappeared.
func Maintain(m *Manager, tasks Tasks, grace time.Duration) {
	r := &reconciler{m: m, last: review{grace: grace, delay: m.cfg.Hooks.Linger}, timer: time.AfterFunc(0, tasks.Wake)}
	m.jobs.wake = tasks.Wake
	tasks.Maintain("containers", r.ensure)
	// A task backs off after an error. The errors of single attachments therefore have tasks that only report them.
	report := func(name string, faults func() error) {
		tasks.Maintain(name, func(context.Context) ([]string, error) { return nil, faults() })
	}
	report("ended containers", func() error { return r.unreleased })
	report("interfaces", m.jobs.faults)
	report("services", m.Services.faults)
}

// review classifies attachments by the state of their interfaces. An attachment that lost its interface before
// the last review, and is still within its grace period, is in no list.
type review struct {
	present []store.Attachment // the interface exists
	back    []store.Attachment // the subset of present whose interface was missing in the last review
	lost    []store.Attachment // the interface has just disappeared, so the names must be withdrawn
	expired []store.Attachment // the grace period has ended, so the attachment must be released

	since map[string]time.Time // when the loss of each interface was detected, by ID
	next  time.Time            // the end of the next grace period, or zero
	grace time.Duration
	delay func(att store.Attachment, lost time.Time) time.Duration // postpones a grace period
}

// reconcile compares the attachments with the host's ports, and returns the next review. It ignores devices without
// an attachment and addresses with an unknown owner, because they may belong to a previous installation of Weave Net.
func reconcile(known []store.Attachment, ports Ports, last review, now time.Time) review {
	v := review{grace: last.grace, delay: last.delay, since: map[string]time.Time{}}
	for _, att := range known {
		lost, before := last.since[att.ID]
		if ports.Has(att.Port) {
			v.present = append(v.present, att)
			if before {
				v.back = append(v.back, att)
			}
			continue
		}
		if !before {
			lost = now
			v.lost = append(v.lost, att)
		}
		v.since[att.ID] = lost
		end := lost.Add(v.delay(att, lost) + v.grace)
		switch {
		case !end.After(now):
			v.expired = append(v.expired, att)
		case v.next.IsZero() || end.Before(v.next):
			v.next = end
		}
	}
	return v
}

// ensure is the repair task for attachments. It releases the attachments of containers that have exited, and starts
// the jobs of the remaining attachments.
func (r *reconciler) ensure(ctx context.Context) (done []string, err error) {
	all, now := r.m.List(), time.Now() // read before the devices, so that new attachments do not seem lost
	ports, err := r.m.cfg.Host.Ports()
	if err != nil {
		return nil, err
	}
	r.m.Services.Refresh()
	r.last = reconcile(slices.DeleteFunc(slices.Clone(all), store.Attachment.IsHost), ports, r.last, now) // the host never exits
	for _, att := range r.last.back {
		r.m.WithLock(att, r.m.reconnect)
	}
	again, err := r.release(ctx, r.last)
	if r.unreleased = err; again {
		r.last.next = now.Add(retryInterval)
	}
	if !r.last.next.IsZero() {
		r.timer.Reset(time.Until(r.last.next))
	}
	jobs := make(map[string]job, len(all))
	for _, att := range all {
		id, present := att.ID, Ports(ports).Has(att.Port)
		jobs[id] = func(ctx context.Context) ([]string, error) { return r.repair(ctx, id, present) }
	}
	for id := range r.searches.Range {
		if jobs[id.(string)] == nil {
			r.searches.Delete(id)
		}
	}
	return r.m.jobs.start(ctx, jobs), nil
}

// repair is the job of an attachment. present says whether its interface existed when the pass began.
func (r *reconciler) repair(ctx context.Context, id string, present bool) (done []string, err error) {
	later := false
	note := func(repairs []string, failed error) {
		if done = append(done, repairs...); failed == errLater {
			later = true
		} else {
			err = errors.Join(err, failed)
		}
	}
	att, known := r.m.Get(id)
	if known && !att.IsHost() && !att.TAP {
		note(nil, r.ensurePath(att, present))
		att, known = r.m.Get(id)
	}
	if !known {
		return nil, nil
	}
	if len(att.Surplus) > 0 {
		note(nil, r.m.locked(att, func(att store.Attachment) error { return r.m.releaseSurplus(ctx, att) }))
	}
	if att.Network != "" && r.m.Networks.registry != nil && (att.IsHost() || !present) {
		note(r.m.Networks.repair(ctx, att))
	}
	if present && !att.IsHost() {
		note(r.ensureMTU(att))
		note(r.ensureGateway(att))
		note(nil, r.m.cfg.Hooks.Check(ctx, att))
	}
	if err == nil && later {
		err = errLater
	}
	return done, err
}

// locked is like WithLock for a job. It returns errLater if a request has locked the attachment.
func (t *Table) locked(att store.Attachment, f func(store.Attachment) error) (err error) {
	if !t.WithLock(att, func(att store.Attachment) { err = f(att) }) {
		return errLater
	}
	return err
}

// ensurePath keeps the path in a record from leading to another namespace, and finds another path to a namespace
// that has lost its path. It searches only once, and only if the interface outlasts the usual time that the kernel
// needs to remove the namespace of a container that has exited.
func (r *reconciler) ensurePath(att store.Attachment, present bool) error {
	if present && r.m.pathIntact(att) || !present && (att.Namespace.IsZero() || att.Path() == "") {
		r.searches.Delete(att.ID)
		return nil
	}
	s := search{of: att.Namespace, due: time.Now().Add(machine.TeardownTime)}
	if last, ok := r.searches.Load(att.ID); ok && last.(search).of == att.Namespace {
		s = last.(search)
	}
	waiting := present && !att.Namespace.IsZero() && !s.due.IsZero()
	due := waiting && !time.Now().Before(s.due)
	var err error
	if due || r.m.locate(att, false).Ref() != att.Ref() { // a needless lock could make a request wait
		err = r.m.locked(att, func(att store.Attachment) error { return r.m.relocate(att, due) })
	}
	if due && err != errLater {
		s.due, waiting = time.Time{}, false
	}
	r.searches.Store(att.ID, s)
	if now, _ := r.m.Get(att.ID); due && r.m.pathIntact(now) { // the new path may vanish too
		r.searches.Delete(att.ID)
	}
	if err == nil && waiting {
		return errLater
	}
	return err
}

// ensureMTU gives the container's end of an interface the configured MTU if that has changed since the
// container was attached.
func (r *reconciler) ensureMTU(att store.Attachment) (done []string, err error) {
	if att.MTU == r.m.cfg.MTU {
		return nil, nil
	}
	err = r.m.locked(att, func(att store.Attachment) (err error) {
		if err = r.resize(att); err == nil {
			done = []string{fmt.Sprintf("%s: MTU %d in the container", att.ID, r.m.cfg.MTU)}
		}
		return err
	})
	if err != nil && !r.m.machine.Present(att) { // removed in the meantime
		return nil, nil
	}
	return done, err
}

// resize sets the container's end of an interface to the configured MTU, and stores it.
func (r *reconciler) resize(att store.Attachment) error {
	if !att.TAP { // for a guest, only the record changes
		err := r.m.inside(att, func(path string) error { return r.m.machine.SetContainerMTU(path, att.Port, r.m.cfg.MTU) })
		if err != nil {
			return err
		}
	}
	att.MTU = r.m.cfg.MTU
	return r.m.Put(att)
}

// release withdraws the names of lost attachments, and ends expired attachments. It reports whether it must be
// called again, because of an error or because a request has locked an attachment.
func (r *reconciler) release(ctx context.Context, v review) (again bool, err error) {
	for _, att := range v.lost {
		done := r.m.WithLock(att, func(att store.Attachment) {
			if r.m.machine.Present(att) {
				delete(v.since, att.ID)
				return
			}
			r.m.Names.Unregister(att.ID)
			r.m.cfg.Log.Info("container interface removed, names withdrawn",
				"attachment", att.ID, "port", att.Port, "names", att.Names, "addresses", att.Addresses, "grace", v.grace)
		})
		if !done {
			delete(v.since, att.ID)
			again = true
		}
	}
	for _, att := range v.expired {
		done := r.m.WithLock(att, func(att store.Attachment) {
			if r.m.machine.Present(att) {
				again = true
				return
			}
			if failed := r.m.End(ctx, att); failed != nil {
				again, err = true, errors.Join(err, fmt.Errorf("release container %s: %w", att.ID, failed))
				return
			}
			r.m.cfg.Log.Info("container released", "attachment", att.ID, "addresses", att.Addresses)
		})
		again = again || !done
	}
	return again, err
}
