package attach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/device"
)

// retryInterval is the delay before the reconciler looks again at attachments that a request had
// locked or that could not be removed completely.
const retryInterval = time.Second

// reconciler repairs the interfaces of attachments, and releases the attachments of containers that
// have exited. Its methods run as tasks of the host's reconciler, one at a time.
type reconciler struct {
	m          *Manager
	last       review
	unreleased error       // why the last pass could not release some attachments
	timer      *time.Timer // triggers the next pass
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
	if m.Networks.registry != nil {
		tasks.Maintain("host interfaces in named networks", m.Networks.repair)
	}
	tasks.Maintain("containers", r.ensure)
	tasks.Maintain("ended containers", r.reportUnreleased)
	tasks.Maintain("services", m.Services.report)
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

// ensure is the repair task for attachments. It updates the MTU and the gateway of containers, and releases the
// attachments of containers that have exited.
func (r *reconciler) ensure(ctx context.Context) (done []string, err error) {
	known, now := r.m.List(), time.Now()                      // read before the devices, so that new attachments do not seem lost
	known = slices.DeleteFunc(known, store.Attachment.IsHost) // they have a task of their own, and never expire
	ports, err := r.m.cfg.Host.Ports()
	if err != nil {
		return nil, err
	}
	r.m.Services.Refresh()
	r.last = reconcile(known, ports, r.last, now)
	for _, att := range r.last.back {
		r.m.WithLock(att, r.m.reconnect)
	}
	var errs []error
	again := false
	for _, att := range r.last.present {
		changes, busy, err := r.ensureMTU(att)
		routed, late, errRoute := r.ensureGateway(att)
		done, errs = append(append(done, changes...), routed...), append(errs, err, errRoute)
		errs = append(errs, r.m.cfg.Hooks.Check(ctx, att))
		again = again || busy || late
	}
	left, err := r.release(ctx, r.last)
	r.unreleased = err
	if left || again {
		r.last.next = now.Add(retryInterval)
	}
	if !r.last.next.IsZero() {
		r.timer.Reset(time.Until(r.last.next))
	}
	return done, errors.Join(errs...)
}

// reportUnreleased is a repair task that only reports the errors of release, such as a full disk. A task backs off
// after an error, and ensure must not, because other containers may need repairs.
func (r *reconciler) reportUnreleased(context.Context) ([]string, error) {
	return nil, r.unreleased
}

// ensureMTU gives the container's end of an interface the configured MTU if that has changed since the
// container was attached. It skips attachments locked by a request.
func (r *reconciler) ensureMTU(att store.Attachment) (done []string, busy bool, err error) {
	if att.MTU == r.m.cfg.MTU {
		return nil, false, nil
	}
	locked := r.m.WithLock(att, func(att store.Attachment) {
		if err = r.resize(att); err == nil {
			done = []string{fmt.Sprintf("%s: MTU %d in the container", att.ID, r.m.cfg.MTU)}
		}
	})
	if errors.Is(err, device.ErrNoDevice) && !r.m.machine.Present(att) { // removed in the meantime
		return nil, true, nil
	}
	return done, !locked, err
}

// resize sets the container's end of an interface to the configured MTU, and stores it.
func (r *reconciler) resize(att store.Attachment) error {
	if !att.TAP { // for a guest, only the record changes
		if err := r.m.machine.SetContainerMTU(att.NetNS, att.Port, r.m.cfg.MTU); err != nil {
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
