package attach

import (
	"context"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// Update locks an ID, and calls f with its record. The record agrees with the kernel, so f can rely on
// its phase. It is absent if there is no such workload.
func (m *Manager) Update(ctx context.Context, id string, f func(workload.Record) error) error {
	unlock, err := m.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()

	return m.withRecord(ctx, id, f)
}

// tryUpdate is like Update, but returns errLater instead of waiting for the lock.
func (m *Manager) tryUpdate(ctx context.Context, id string, f func(workload.Record) error) error {
	unlock, _ := m.tryLock(lockKey{id: id})
	if unlock == nil {
		return errLater
	}
	defer unlock()

	return m.withRecord(ctx, id, f)
}

// withRecord is like Update for an ID that is already locked.
func (m *Manager) withRecord(ctx context.Context, id string, f func(workload.Record) error) error {
	att, err := m.refresh(ctx, m.record(id))
	if err != nil {
		return err
	}
	return f(att)
}

// refresh brings a locked record up to date with its device and its network.
func (m *Manager) refresh(ctx context.Context, att workload.Record) (workload.Record, error) {
	// No request is in progress, so the request that made the device has been killed, or its undo has failed.
	if att.Phase == workload.Pending {
		return m.Apply(ctx, att, workload.Unplug{})
	}

	if att.Phase == workload.Closed && !m.machine.Held(att.Port) {
		return m.Apply(ctx, att, workload.Depart{})
	}

	observed := workload.Observe{Present: m.machine.Present(att), CutOff: m.isCutOff(att)}
	if !isNews(att, observed) {
		return att, nil
	}

	// The record is true even if something that depends on it has failed.
	next, err := m.Apply(ctx, att, observed)
	if err != nil {
		m.cfg.Log.Warn("change of an interface not fully applied", "attachment", att.ID, "err", err)
	}

	if att.Phase == workload.Running && next.Phase == workload.Unplugged {
		m.cfg.Log.Info("container interface removed, names withdrawn",
			"attachment", att.ID, "port", att.Port, "names", att.Names, "addresses", att.Addresses, "grace", m.cfg.Grace)
	}
	return next, nil
}

// isNews reports whether an observation changes a record.
func isNews(att workload.Record, observed workload.Observe) bool {
	next, _ := workload.Next(att, observed) // an observation is never refused
	return next.Phase != att.Phase || next.CutOff != att.CutOff
}

// Apply changes a locked record. It returns the record as it is afterwards, even after an error.
func (m *Manager) Apply(ctx context.Context, att workload.Record, intent workload.Intent) (workload.Record, error) {
	return m.commit(ctx, &change{prev: att, intent: intent})
}

// do is like Apply for a caller that does not need the record.
func (m *Manager) do(ctx context.Context, att workload.Record, intent workload.Intent) error {
	_, err := m.Apply(ctx, att, intent)
	return err
}
