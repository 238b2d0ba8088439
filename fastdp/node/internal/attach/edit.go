package attach

import (
	"context"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// Edit calls edit with a copy of a locked record. It then applies the changes to the names, the service,
// the health, the labels, the routes, the access rules and the addresses.
func (m *Manager) Edit(ctx context.Context, id string, edit func(*workload.Record) error) error {
	return m.Update(ctx, id, func(att workload.Record) (err error) {
		if !att.Phase.Exists() || att.IsHost() {
			return m.notAttached(id)
		}

		edited := att
		if err := edit(&edited); err != nil {
			return err
		}

		if edited.Service != att.Service {
			edited.Service, err = m.Names.ServiceName(att.Network, edited.Service)
			if err != nil {
				return err
			}
		}
		if !slices.Equal(edited.Names, att.Names) {
			edited.Names = m.Names.Scoped(att.Network, edited.Names)
			m.Names.WarnIgnored(id, edited.Names)
		}

		next, err := m.Apply(ctx, att, workload.Edit{Identity: edited.Identity, Keep: edited.Keep})
		if err != nil {
			return err
		}

		// The addresses are freed only now, when no hook attributes them to this workload any more.
		if len(next.Addresses) < len(att.Addresses) {
			m.cfg.Log.Info("addresses removed", "attachment", id, "left", next.Addresses)
			return m.do(context.WithoutCancel(ctx), next, workload.FreeSurplus{})
		}

		_, err = m.mover.Publish(ctx, next, nil)
		return err
	})
}

// Declare creates a kept workload from a backup. want has the workload's identity and the options of its
// device, in the form in which they are stored. Declare fails if the ID is in use.
func (m *Manager) Declare(ctx context.Context, want workload.Record, isMovable bool) error {
	return m.Update(ctx, want.ID, func(att workload.Record) error {
		if r := m.Directory.Get(want.ID); isMovable && r.Live() {
			return fmt.Errorf("%w: %s is on %s", workload.ErrElsewhere, want.ID, r.Place())
		}

		// A process may have been killed during an earlier attempt.
		if att.IsPlaceholder() || att.Phase == workload.Departed {
			if err := m.remove(ctx, att); err != nil {
				return err
			}
			att = m.record(want.ID)
		}

		att, err := m.Apply(ctx, att, m.restoreIntent(want, isMovable))
		if err != nil {
			return err
		}

		m.cfg.Log.Info("workload restored", "attachment", att.ID, "addresses", att.Addresses)
		_, err = m.mover.Settle(ctx, att)
		return err
	})
}

// CheckDeclare returns the error with which Declare would refuse a workload before it claims the
// addresses. It changes nothing.
func (m *Manager) CheckDeclare(want workload.Record, isMovable bool) (err error) {
	c := &change{m: m, prev: m.record(want.ID), intent: m.restoreIntent(want, isMovable)}
	if c.prev.IsPlaceholder() || c.prev.Phase == workload.Departed { // Declare removes such a record first
		c.prev = workload.Record{ID: want.ID}
	}

	if c.next, err = workload.Next(c.prev, c.intent); err != nil {
		return err
	}
	return c.check()
}

func (m *Manager) restoreIntent(want workload.Record, isMovable bool) workload.Restore {
	intent := workload.Restore{
		Source: workload.Source{Identity: want.Identity, GuestOptions: want.GuestOptions},
		Device: m.newDevice(want.ID),
		Claim:  true,
	}
	intent.Device.Interface = want.Interface
	intent.Device.Owner = want.Owner
	intent.Found = want.TAP && m.machine.IsGuest(intent.Device.Port)

	if isMovable {
		intent.Born = m.Directory.Birth(want.ID)
	}
	return intent
}
