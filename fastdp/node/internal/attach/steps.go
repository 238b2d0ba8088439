package attach

import (
	"context"
	"reflect"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// This file has the steps that write the record, call the hooks, and update names, gateways and
// services. The steps for addresses are in allocate.go, and the steps for devices in device.go.

func (c *change) run(ctx context.Context, s step) error {
	switch s {
	case take:
		return c.take(ctx)
	case reserve:
		return c.reserve(ctx)
	case allocate:
		return c.allocate(ctx)
	case free:
		return c.free(ctx)
	case admit:
		return c.admit(ctx)
	case notify:
		return c.notify(ctx)
	case protect:
		return c.protect(ctx)
	case configure:
		return c.configure(ctx)
	case connect:
		return c.connect(ctx)
	case suspend:
		return c.suspend(ctx)
	case disconnect:
		return c.disconnect(ctx)
	case stage:
		return c.stage(ctx)
	case save:
		return c.save(ctx)
	case saveLater:
		return c.saveLater(ctx)
	case names:
		return c.setNames(ctx)
	case gateways:
		return c.setGateways(ctx)
	case confine:
		return c.confine(ctx)
	case clients:
		return c.setClients(ctx)
	case forget:
		return c.forget(ctx)
	}
	panic("attach: unknown step " + s)
}

// take gets the workload from its previous host.
func (c *change) take(ctx context.Context) (err error) {
	if c.move != nil {
		c.next.Lifetime, err = c.m.mover.Take(ctx, c.move, c.next.Lifetime)
	}
	return err
}

// reserve stores a pending record for a workload that is going to get addresses or a device. That record
// owns them if the process is killed, and it keeps the workload's network from being removed.
func (c *change) reserve(context.Context) error {
	restore, _ := c.intent.(workload.Restore)
	if !c.creating && !restore.Claim {
		return nil
	}

	// No hook decides about the host, so a full disk need not keep it from rejoining after a reboot.
	if c.prev.IsHost() && c.prev.Phase.Exists() {
		return nil
	}

	pending := c.pending()
	if restore.Claim {
		pending.Addresses = nil
	}
	return c.m.put(pending, writeNow)
}

// pending returns the next record as it is until the hooks have admitted a new device. If the request never
// completes, that record must not become a kept workload that has never worked, or half of a forced move.
func (c *change) pending() workload.Record {
	pending := c.next
	pending.Phase = workload.Pending

	switch {
	case c.move != nil && c.move.Source != nil:
		pending.Lifetime = c.move.Source.Lifetime
	case c.prev.Phase.Exists():
		pending.Lifetime = c.prev.Lifetime
	default:
		pending.Lifetime = workload.Lifetime{}
	}
	return pending
}

// stage shows the next record to the readers of the table, without writing to the disk. They must know
// an address before the interface has it.
func (c *change) stage(context.Context) error {
	if c.creating {
		return c.m.put(c.pending(), writeNever)
	}
	if c.next.Phase == workload.Absent { // the record still owns addresses
		return nil
	}
	return c.m.put(c.next, writeNever)
}

// save puts the next record on the disk and into the table, or deletes the record.
func (c *change) save(context.Context) error { return c.m.put(c.next, writeNow) }

// saveLater is like save, but does not wait for the disk.
func (c *change) saveLater(context.Context) error { return c.m.put(c.next, writeLater) }

// storeRestored is like save for an undo, which restores the record in memory even if the disk is full.
func (c *change) storeRestored() error {
	err := c.m.put(c.next, writeNow)
	if err != nil {
		_ = c.m.put(c.next, writeLater) // it cannot fail
	}
	return err
}

// admit asks the hooks about the next record. They have no say about the host's own interfaces, or about an
// endpoint, whose container does not exist yet.
func (c *change) admit(ctx context.Context) error {
	if _, isEndpoint := c.intent.(workload.Endpoint); isEndpoint || c.next.IsHost() {
		return nil
	}

	c.notified = c.creating || !reflect.DeepEqual(c.prev, c.next)
	return c.m.cfg.Hooks.Admit(ctx, c.next)
}

// notify tells the hooks that the workload is going.
func (c *change) notify(context.Context) error {
	if c.prev.Phase.Exists() {
		c.notified = true
		c.m.cfg.Hooks.Gone(c.prev)
	}
	return nil
}

// setNames replaces the DNS records.
func (c *change) setNames(context.Context) error {
	c.begin()
	if c.undoing {
		return c.m.Names.Replace(c.prev, c.next, c.byHand...)
	}
	return c.m.Names.Replace(c.prev, c.next)
}

// begin notes that the kernel or the DNS table is about to get a part of the next record.
func (c *change) begin() {
	if c.applied || c.undoing {
		return
	}
	c.applied = true

	if !c.isFact() {
		c.byHand = c.m.Names.AddedByHand(c.prev, c.next)
	}
}

// setGateways makes the host answer for the workload's shared gateway.
func (c *change) setGateways(context.Context) error { return c.m.Gateways.Set(c.next) }

// confine gives a new interface the routes of its exit gateway while the hooks decide.
func (c *change) confine(ctx context.Context) error {
	if c.next.Routes != workload.ExitRoutes {
		return nil
	}
	return c.m.Clients.Await(ctx, c.pending())
}

// setClients updates the workload's backends, and the services and routes in its namespace. It waits for
// the namespace if its addresses or routes have changed, because the caller may use them at once.
func (c *change) setClients(ctx context.Context) error {
	changed := c.needsConnect() || c.prev.Routes != c.next.Routes || c.prev.Phase != c.next.Phase
	if changed && !c.isFact() && c.next.Phase.Forwards() {
		return c.m.Clients.Await(ctx, c.next)
	}

	c.m.Clients.Set(c.next)
	return nil
}

// forget drops the rules, DNS answers and manual names of a device that no longer forwards. It runs last,
// because an undo could not restore them.
func (c *change) forget(ctx context.Context) error {
	prev, next := c.prev, c.next

	if next.Phase.Forwards() {
		if prev.Port == "" || prev.Port == next.Port {
			return nil
		}
		c.dropDevice()
		_ = c.m.detachPort(ctx, prev.Device) // the device is gone, so this only deletes the host's record of it
		return nil
	}

	if prev.Phase != next.Phase || prev.Port != next.Port || next.Phase == workload.Absent {
		c.m.Names.WithdrawAll(prev)
		c.dropDevice()
	}
	return nil
}

// dropDevice tells the engines that the previous device is closed or gone.
func (c *change) dropDevice() {
	port := c.prev.Port
	if port == "" {
		return
	}

	c.m.mover.Unwatch(port)

	// A hypervisor may recreate its device and put it on our bridge. The lists apply to the port's name,
	// so they protect that device until the host has disconnected it.
	_, observed := c.intent.(workload.Observe)
	mayReturn := observed && c.next.Existing && c.next.Phase == workload.Unplugged
	if c.next.Phase != workload.Closed && !mayReturn {
		c.m.cfg.Rules.Remove(port)
	}

	// A saved workload still has its DNS answers in its cache.
	if !c.next.Keep || c.next.Port != port {
		c.m.cfg.Rules.Forget(port)
	}
}
