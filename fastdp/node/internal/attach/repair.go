package attach

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/host/namespace"
)

// A search looks for another path to the namespace of an attachment.
type search struct {
	of  namespace.Identity
	due time.Time // zero when it is done
}

// repair is the job of an attachment. present says whether its interface existed when the job was started.
func (r *reconciler) repair(ctx context.Context, id string, present bool) (done []string, err error) {
	later := false
	note := func(repairs []string, failed error) {
		done = append(done, repairs...)
		if failed == errLater {
			later = true
		} else {
			err = errors.Join(err, failed)
		}
	}
	att, known := r.m.Get(id)
	if att.Keep {
		note(nil, r.m.locked(att, func(att store.Attachment) error { return r.repairKept(ctx, att.ID) }))
		att, known = r.m.Get(id)
	}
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
		if att.AllowTo != nil {
			note(nil, r.m.checkExits(att))
		}
		note(nil, r.m.cfg.Hooks.Check(ctx, att))
	}
	if err == nil && later {
		err = errLater
	}
	return done, err
}

// repairKept follows the moves of a locked attachment.
func (r *reconciler) repairKept(ctx context.Context, id string) error {
	err := r.m.Moves.settle(ctx, id)
	if att, _ := r.m.Get(id); r.m.machine.Present(att) {
		r.m.Moves.watch(att)
	}
	return err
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
