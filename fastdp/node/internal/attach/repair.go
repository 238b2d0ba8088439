package attach

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// repair is the job of a workload.
func (r *reconciler) repair(ctx context.Context, id string) (done []string, err error) {
	later := false
	note := func(repairs []string, failed error) {
		done = append(done, repairs...)
		if failed == errLater {
			later = true
		} else {
			err = errors.Join(err, failed)
		}
	}

	m := r.m
	if att := m.record(id); att.Keep || att.Phase == workload.Absent {
		note(nil, m.settle(ctx, id))
	}
	if att := m.record(id); att.Kind() == workload.Container && att.Phase.Exists() {
		note(nil, r.ensurePath(ctx, att))
	}

	att := m.record(id)
	m.noteChangedMAC(id, att)
	if len(att.Surplus) > 0 {
		note(nil, m.tryUpdate(ctx, id, func(att workload.Record) error { return m.do(ctx, att, workload.FreeSurplus{}) }))
	}

	switch {
	case att.IsHost() && att.Phase.Exists():
		note(m.repairHost(ctx, att))

	case att.Phase.Forwards():
		note(m.repairInterface(ctx, att))
		if att.AllowTo != nil {
			note(nil, m.checkExits(att))
		}
		note(nil, m.cfg.Hooks.Check(ctx, att))
	}

	if err == nil && later {
		err = errLater
	}
	return done, err
}

// settle follows the moves of a kept workload.
func (m *Manager) settle(ctx context.Context, id string) error {
	return m.tryUpdate(ctx, id, func(att workload.Record) error {
		att, err := m.mover.Settle(ctx, att)
		m.mover.Watch(att)
		return err
	})
}

// repairInterface gives a workload the configured MTU and other gateways, if those have changed since it
// was attached. For a guest, only the record changes.
func (m *Manager) repairInterface(ctx context.Context, att workload.Record) (done []string, err error) {
	if att.MTU == m.cfg.MTU && m.Gateways.Repair(att) == (workload.Repair{}) {
		return nil, nil
	}

	err = m.tryUpdate(ctx, att.ID, func(att workload.Record) error {
		if !att.Phase.Forwards() {
			return nil
		}

		// Each repair is a change of its own, so that a failure does not hold up the other repair.
		next, errMTU := m.Apply(ctx, att, workload.Repair{MTU: m.cfg.MTU})
		next, errGateways := m.Apply(ctx, next, m.Gateways.Repair(next))

		done = describeRepairs(att, next)
		if !m.machine.Present(att) { // the workload has just exited
			return nil
		}
		return errors.Join(errMTU, errGateways)
	})
	return done, err
}

func describeRepairs(before, after workload.Record) (done []string) {
	if before.MTU != after.MTU {
		done = append(done, fmt.Sprintf("%s: MTU %d in the container", after.ID, after.MTU))
	}
	if before.Gateway != after.Gateway {
		done = append(done, fmt.Sprintf("%s: default route via %s", after.ID, after.Gateway))
	}
	if before.Gateway6 != after.Gateway6 {
		done = append(done, fmt.Sprintf("%s: default route via %s", after.ID, after.Gateway6))
	}
	return done
}

// A search looks for another path to the namespace of a container.
type search struct {
	of  namespace.Identity
	due time.Time // zero when it is done
}

// ensurePath keeps the path in a record from leading to another namespace, and finds another path to a namespace
// that has lost its path. It searches only once, and only if the interface outlasts the usual time that the kernel
// needs to remove the namespace of a container that has exited.
func (r *reconciler) ensurePath(ctx context.Context, att workload.Record) (err error) {
	m := r.m
	if m.pathIntact(att) {
		r.searches.Delete(att.ID)
		return nil
	}

	s := search{of: att.Namespace, due: time.Now().Add(machine.TeardownTime)}
	if last, ok := r.searches.Load(att.ID); ok && last.(search).of == att.Namespace {
		s = last.(search)
	}
	waiting := att.Phase.Forwards() && !att.Namespace.IsZero() && !s.due.IsZero()
	due := waiting && !time.Now().Before(s.due)

	// A needless lock could make a request wait.
	if due || m.machine.Locate(att, false).Ref() != att.Ref() {
		err = m.tryUpdate(ctx, att.ID, func(att workload.Record) error {
			if !att.Phase.Exists() {
				return nil
			}
			return m.do(ctx, att, workload.Locate{Device: m.machine.Locate(att, due)})
		})
	}

	if due && err != errLater {
		s.due = time.Time{}
		waiting = false
	}
	r.searches.Store(att.ID, s)

	// The new path may vanish too.
	if due && m.pathIntact(m.record(att.ID)) {
		r.searches.Delete(att.ID)
	}

	if err == nil && waiting {
		return errLater
	}
	return err
}

// pathIntact is a cheap test that [machine.Machine.Locate] has nothing to do for a container.
func (m *Manager) pathIntact(att workload.Record) bool {
	switch {
	case !att.Phase.Forwards():
		return att.Namespace.IsZero() || att.Path() == ""
	case att.Namespace.IsZero():
		return att.NetNS == ""
	}
	return m.machine.PathIntact(att)
}
