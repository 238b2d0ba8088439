package attach

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/internal/owner"
	"github.com/overweave/overweave/internal/device"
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

// Maintain adds the tasks for the attachments of m to the host's reconciler. The addresses of a
// container stay reserved for the grace period after its interface has disappeared.
func Maintain(m *Manager, tasks *host.Reconciler, grace time.Duration) {
	newReconciler(m, tasks, grace)
}

func newReconciler(m *Manager, tasks *host.Reconciler, grace time.Duration) *reconciler {
	delay := func(id string, lost, now time.Time) (longest time.Duration) {
		for _, hook := range m.Hooks.GraceDelay {
			longest = max(longest, hook(owner.Parse(id), lost, now))
		}
		return longest
	}
	r := &reconciler{m: m, last: review{grace: grace, delay: delay}, timer: time.AfterFunc(0, tasks.Poke)}
	tasks.Add("containers", r.ensure)
	tasks.Add("ended containers", r.reportUnreleased)
	return r
}

// review classifies attachments by the state of their interfaces. Those that were lost earlier and are within the grace period
// are in no list.
type review struct {
	present []api.Attachment                                   // their interface exists
	back    []api.Attachment                                   // of these, those that were lost before
	lost    []api.Attachment                                   // removed since the last review: their names are withdrawn
	expired []api.Attachment                                   // removed for the whole grace period: the attachments are released
	since   map[string]time.Time                               // time at which the loss of an interface was detected, by ID
	next    time.Time                                          // end of the next grace period, or zero
	grace   time.Duration                                      // time for which addresses stay reserved after the interface was removed
	delay   func(id string, lost, now time.Time) time.Duration // postpones a grace period
}

// reconcile compares the attachments with the veth devices of the host, and returns the next review. It ignores devices without
// an attachment and addresses with an unknown owner, because they may belong to a previous installation of Weave Net.
func reconcile(known []api.Attachment, links host.Links, last review, now time.Time) review {
	v := review{grace: last.grace, delay: last.delay, since: map[string]time.Time{}}
	for _, att := range known {
		lost, before := last.since[att.ID]
		if links.Veth(att.Port) {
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
		end := lost.Add(v.delay(att.ID, lost, now) + v.grace)
		switch {
		case !end.After(now):
			v.expired = append(v.expired, att)
		case v.next.IsZero() || end.Before(v.next):
			v.next = end
		}
	}
	return v
}

// ensure is the reconciler task for attachments. It repairs ports, and releases the attachments of removed containers.
func (r *reconciler) ensure(ctx context.Context) (done device.Changes, err error) {
	known, now := r.m.List(), time.Now() // read before the devices, so that new attachments do not seem lost
	links, err := host.ReadLinks()
	if err != nil {
		return nil, err
	}
	r.last = reconcile(known, links, r.last, now)
	for _, att := range r.last.back {
		r.m.WithLock(att, r.m.reconnect)
	}
	var errs []error
	again, mtu := false, r.m.Wiring.bridge.PortMTU(links)
	for _, att := range r.last.present {
		changes, busy, err := r.ensurePort(att, links, mtu)
		routed, late, errRoute := r.ensureGateway(att)
		done, errs = append(append(done, changes...), routed...), append(errs, err, errRoute)
		for _, check := range r.m.Hooks.Check {
			errs = append(errs, check(ctx, att))
		}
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

// reportUnreleased is a reconciler task that does nothing but report errors of release, such as those of a full disk. After an error, a
// task pauses, and ensure must not: other containers may need repairs.
func (r *reconciler) reportUnreleased(context.Context) (device.Changes, error) {
	return nil, r.unreleased
}

// ensurePort ensures that the host's end of a container's interface is a port of the bridge, and that both ends have the
// configured MTU. It changes nothing else in the container, which belongs to the container and its runtime. It skips attachments
// locked by a request.
func (r *reconciler) ensurePort(att api.Attachment, links host.Links, portMTU int) (done device.Changes, busy bool, err error) {
	b := r.m.Wiring.bridge
	want := device.Settings{Name: att.Port, Bridge: b.Name, Hairpin: att.Hairpin, MTU: portMTU, Owner: b.Name}
	if b.Mode == host.ModeDirect {
		want.Bridge = ""                     // the datapath restores its ports itself
		want.Free = links.OnBridge(att.Port) // connected to the bridge by a run in another mode
	}
	if att.MTU == b.MTU && want.Fits(links.ByName[att.Port], links.ByName[b.Name].Index) {
		return nil, false, nil
	}
	locked := r.m.WithLock(att, func(att api.Attachment) {
		var changes device.Changes
		if changes, err = device.Configure(want); len(changes) > 0 {
			done = append(done, fmt.Sprintf("%s: %v", att.ID, changes))
		}
		if att.MTU == b.MTU {
			return
		}
		resized := r.resize(att)
		if resized == nil {
			done = append(done, fmt.Sprintf("%s: MTU %d in the container", att.ID, b.MTU))
		}
		err = errors.Join(err, resized)
	})
	if errors.Is(err, device.ErrNoDevice) && !Present(att) { // removed in the meantime
		return done, true, nil
	}
	return done, !locked, err
}

// resize sets the container's end of an interface to the configured MTU, and stores it.
func (r *reconciler) resize(att api.Attachment) error {
	if err := device.SetContainerMTU(att.NetNS, att.Port, r.m.Wiring.bridge.MTU); err != nil {
		return err
	}
	att.MTU = r.m.Wiring.bridge.MTU
	return r.m.Put(att)
}

// release withdraws the names of lost attachments, and ends expired ones. It reports whether some must be tried again, after an
// error or because a request has locked them.
func (r *reconciler) release(ctx context.Context, v review) (again bool, err error) {
	for _, att := range v.lost {
		done := r.m.WithLock(att, func(att api.Attachment) {
			if Present(att) {
				delete(v.since, att.ID)
				return
			}
			r.m.Names.Unregister(att.ID)
			r.m.log.Info("container interface removed, names withdrawn",
				"attachment", att.ID, "port", att.Port, "names", att.Names, "addresses", att.Addresses, "grace", v.grace)
		})
		if !done {
			delete(v.since, att.ID)
			again = true
		}
	}
	for _, att := range v.expired {
		done := r.m.WithLock(att, func(att api.Attachment) {
			if Present(att) {
				again = true
				return
			}
			if failed := r.m.End(ctx, att); failed != nil {
				again, err = true, errors.Join(err, fmt.Errorf("release container %s: %w", att.ID, failed))
				return
			}
			r.m.log.Info("container released", "attachment", att.ID, "addresses", att.Addresses)
		})
		again = again || !done
	}
	return again, err
}
