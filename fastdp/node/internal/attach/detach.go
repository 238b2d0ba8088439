package attach

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Detach removes a workload. With park, its record and its addresses stay for the grace period, as if the
// workload had exited, or indefinitely if it is kept. If no workload has the ID, Detach frees any addresses
// that are allocated to the ID.
func (m *Manager) Detach(ctx context.Context, id string, park bool) error {
	if err := workload.CheckID(id); err != nil {
		return err
	}

	var ns namespace.Identity
	err := m.Update(ctx, id, func(att workload.Record) error {
		ns = att.Namespace

		// A hypervisor runs its stop script on the source after a migration.
		if park && att.Phase == workload.Departed {
			return nil
		}

		known := att.Phase.Exists() || att.Phase == workload.Closed
		if !known && len(m.cfg.Pools.Addresses(id)) == 0 {
			return m.notAttached(id)
		}

		// Parking an incoming copy cancels the migration, and leaves nothing to keep.
		if park && (att.Phase == workload.Running || att.Phase == workload.Unplugged) {
			return m.do(context.WithoutCancel(ctx), att, workload.Unplug{Park: true})
		}
		return m.end(context.WithoutCancel(ctx), att, workload.Delete{}, !park)
	})
	if err != nil {
		return err
	}

	_ = m.machine.Rules.Wait(ctx, ns) // the engine retries, and Status reports the error
	m.cfg.Log.Info("detached", "attachment", id)
	return nil
}

// notAttached returns the error for an ID without a workload.
func (m *Manager) notAttached(id string) error {
	if r := m.Directory.Get(id); r.Live() {
		return fmt.Errorf("%s is %w here, but on %s", id, workload.ErrNotAttached, r.Place())
	}
	return fmt.Errorf("%s is %w", id, workload.ErrNotAttached)
}

// remove ends a locked workload.
func (m *Manager) remove(ctx context.Context, att workload.Record) error {
	return m.end(ctx, att, workload.Delete{}, true)
}

// dropDeparted deletes a locked record if its workload has left.
func (m *Manager) dropDeparted(ctx context.Context, att workload.Record) error {
	if att.Phase != workload.Departed {
		return nil
	}
	return m.end(ctx, att, workload.Delete{}, false)
}

// end unplugs a locked workload, and then deletes its record. If the deletion fails, the workload stays
// unplugged. With everywhere, end also ends the cluster's record if this host has the workload.
func (m *Manager) end(ctx context.Context, att workload.Record, deletion workload.Delete, everywhere bool) (err error) {
	// The host also keeps a record of a port whose device has disappeared.
	if att.Port != "" {
		att, err = m.Apply(ctx, att, workload.Unplug{})
		if err != nil {
			return err
		}
	}

	if err := m.do(ctx, att, deletion); err != nil {
		return err
	}
	if everywhere {
		m.mover.End(ctx, att)
	}
	m.passToKept(ctx, att)
	return nil
}
