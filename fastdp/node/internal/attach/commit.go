package attach

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// undoTimeout limits each wait of an undo, which outlives the context of its request. A hook may wait until its
// context is canceled.
const undoTimeout = 5 * time.Second

// A change turns one locked record into the next.
type change struct {
	m *Manager

	prev   workload.Record
	next   workload.Record // the steps add the addresses, the gateways and the MAC address
	intent workload.Intent
	move   *movable.Move // not nil for a request to attach

	// The steps record their progress in these fields, for the undo.
	held      []netip.Prefix // the addresses that were allocated to the ID before the change
	applied   bool           // the kernel or the DNS table may have a part of next
	creating  bool           // the device is new
	connected bool           // the host has the next record's device
	notified  bool           // the hooks have seen a record other than prev
	rulesLost bool           // the port was cut off, because its access rules were lost
	byHand    []dns.Match    // DNS records that next names, but that a client had added before

	undoing bool

	releaseGateway func() // not nil while the change keeps a shared gateway from being freed

	endpointMAC net.HardwareAddr // the result of an Endpoint, which its record does not hold
}

// commit decides about an intent, and makes the host match the result. It returns the record as it is
// afterwards, even after an error.
func (m *Manager) commit(ctx context.Context, c *change) (workload.Record, error) {
	next, err := workload.Next(c.prev, c.intent)
	if err != nil {
		return c.prev, err
	}

	c.m = m
	c.next = next
	c.creating = c.createsDevice()
	c.next.Guarded = c.hasDefaultGuards()
	c.rulesLost = m.cfg.Rules.IsLost(next.Port)
	c.held = m.cfg.Pools.Addresses(next.ID)
	if !c.isFact() {
		c.next.CutOff = m.isCutOff(next)
	}

	if err := c.check(); err != nil {
		return c.prev, err
	}
	defer c.announce()

	p := c.plan()
	for _, s := range p.try {
		if err := c.try(ctx, s); err != nil {
			err = errors.Join(err, c.undo(context.WithoutCancel(ctx)))
			return m.record(next.ID), err
		}
	}

	err = c.runAll(context.WithoutCancel(ctx), p.finish)
	return c.next, err
}

func (c *change) try(ctx context.Context, s step) error {
	if before := c.m.machine.BeforeStep; before != nil {
		if err := before(c.next.ID, string(s)); err != nil {
			return err
		}
	}
	return c.run(ctx, s)
}

// runAll runs steps in order, and does not stop at an error.
func (c *change) runAll(ctx context.Context, steps []step) (err error) {
	for _, s := range steps {
		err = errors.Join(err, c.run(ctx, s))
	}
	return err
}

// undo restores the previous record, with the same steps in the opposite direction.
func (c *change) undo(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, undoTimeout)
	defer cancel()

	back := &change{m: c.m, prev: c.prev, next: c.prev, byHand: c.byHand, undoing: true}
	if c.applied {
		back.prev = c.next
	}

	if c.notified {
		c.retract(ctx)
	}

	errRules := c.restoreUnrecordedRules(ctx)
	back.rulesLost = c.rulesLost

	// If the new device stays, so does its pending record, which owns the addresses.
	if c.creating && c.applied {
		if err := back.removeDevice(ctx); err != nil {
			return errors.Join(err, back.setNames(ctx))
		}
	}

	err := errors.Join(errRules, back.runAll(ctx, restoreSteps))
	if c.creating && c.applied {
		_ = c.m.machine.Rules.Wait(ctx, c.next.Namespace) // the engine retries, and Status reports the error
	}

	// An address must not be freed while the interface may still have it.
	if err == nil || !c.prev.Phase.Forwards() {
		err = errors.Join(err, c.restoreAllocations(context.WithoutCancel(ctx)))
	}

	// A pending record stays for as long as it owns addresses.
	if err == nil || c.prev.Phase != workload.Absent {
		err = errors.Join(err, back.storeRestored())
	}

	if c.move != nil {
		err = errors.Join(err, c.m.mover.GiveBack(ctx, c.move))
	}
	return err
}

// retract tells the hooks that the change has failed. They receive the
// previous record first, so that they cover an address before the interface gets the address back.
func (c *change) retract(ctx context.Context) {
	hooks := c.m.cfg.Hooks
	if c.next.Phase.Forwards() && !c.prev.Phase.Forwards() {
		hooks.Gone(c.next) // an earlier hook may have admitted it
		return
	}
	if !c.prev.Phase.Forwards() || c.prev.IsHost() {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, undoTimeout/2)
	defer cancel()
	if err := hooks.Admit(ctx, c.prev); err != nil {
		c.m.cfg.Log.Warn("hook refused the previous state of a workload", "attachment", c.prev.ID, "err", err)
	}
}

// announce notifies the hooks, the watchers and the reconciler when a change has ended.
func (c *change) announce() {
	if c.releaseGateway != nil {
		c.releaseGateway()
	}

	// The host's address in a network is the resolver of the members.
	if c.next.IsHost() {
		c.m.notifyMembers(cmp.Or(c.next.NetworkID, c.prev.NetworkID))
	}

	// The reconciler times the records that have no open device, and checks a new device.
	if now := c.m.record(c.next.ID); now.Phase != c.prev.Phase || !now.Phase.Forwards() {
		c.m.reconciler.mark(now.ID)
	}
}
