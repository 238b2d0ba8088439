package attach

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
)

// Detach removes an attachment. With reserve, its addresses stay allocated for the grace period, as if the
// workload had exited, or indefinitely if it is kept. If no attachment has the ID, Detach frees any addresses that are allocated to the ID.
func (m *Manager) Detach(ctx context.Context, id string, reserve bool) error {
	if err := overlayip.CheckID(id); err != nil {
		return err
	}
	unlock, err := m.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	att, known := m.Get(id)
	if !known && len(m.cfg.Pools.Addresses(id)) == 0 {
		return m.notAttached(id)
	}
	reserve = reserve && !att.Incoming
	att.ID = id
	remove := m.End
	if reserve && known {
		remove = m.disconnect // the reconciler frees the addresses
	}
	if err := remove(context.WithoutCancel(ctx), att); err != nil {
		return err
	}
	if reserve && known { // the namespace may live on, and must not count as having lost its interface
		att.Health = nodeext.Exited
		m.PutSoon(att) // a full disk must not keep a container from stopping
	}
	_ = m.machine.Rules.Wait(ctx, att.Namespace) // the engine retries, and Status reports the error
	m.cfg.Log.Info("detached", "attachment", id)
	return nil
}

// notAttached returns the error for an ID without an attachment.
func (m *Manager) notAttached(id string) error {
	if r := m.Moves.Directory.Get(id); r.Live() {
		return fmt.Errorf("%s is %w here, but on %s", id, ErrNotAttached, r.Place())
	}
	return fmt.Errorf("%s is %w", id, ErrNotAttached)
}

// End removes the names, the interface and the addresses of an attachment, and then deletes its record. It does not
// need the namespace, because removing the host's end of a veth pair removes the other end too.
func (m *Manager) End(ctx context.Context, att store.Attachment) error {
	if err := m.disconnect(ctx, att); err != nil { // the interface still has the addresses
		return err
	}
	if err := m.Moves.end(ctx, att); err != nil {
		return err
	}
	if err := m.cfg.Pools.FreeAll(ctx, att.ID); err != nil {
		return err
	}
	m.passToParked(ctx, att)

	defer m.cfg.Hooks.Readdressed()
	return m.Delete(att.ID)
}

// disconnect removes the names and the interface of an attachment.
func (m *Manager) disconnect(ctx context.Context, att store.Attachment) error {
	m.Names.Unregister(att.ID)
	m.cfg.Hooks.Gone(att)
	m.Moves.saveAnswers(att)
	defer m.Services.Refresh(att.ID)
	return m.unwire(ctx, att.Port)
}
