package attach

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// allocate adds addresses, gateways and a service to the next record. That may take a long time, so it does not
// touch the device.
func (c *change) allocate(ctx context.Context) error {
	switch intent := c.intent.(type) {
	case workload.Attach:
		return c.allocateRequested(ctx, intent)

	case workload.Restore:
		if intent.Claim {
			return c.m.claimDeclared(ctx, c.next)
		}

	case workload.Edit:
		if c.next.Service != c.prev.Service {
			return c.m.Clients.Allocate(ctx, c.next.Service, c.next.Addresses)
		}
	}
	return nil
}

// allocateRequested adds the addresses, the gateways and the service of a request to the next record.
func (c *change) allocateRequested(ctx context.Context, a workload.Attach) error {
	if err := c.freeReplaced(ctx); err != nil {
		return err
	}

	addrs, err := c.m.requestedAddresses(ctx, c.next, a.Request)
	if err != nil {
		return err
	}
	c.next.Addresses = slices.Concat(c.next.Addresses, workload.Without(distinct(addrs), c.next.Addresses))

	if err := c.chooseGateways(ctx, a, addrs); err != nil {
		return err
	}
	if a.Service != "" || c.next.Keep {
		if err := c.m.Clients.Allocate(ctx, c.next.Service, c.next.Addresses); err != nil {
			return err
		}
	}

	// This host may have connected to the cluster while the allocation was waiting.
	if err := c.m.mover.CheckUnknown(ctx, c.prev, a); err != nil {
		return err
	}
	if a.Movable && !c.next.Movable() {
		c.next.Born = c.m.Directory.Birth(c.next.ID)
	}

	// A namespace gets the shared IPv6 gateway only now that it is movable.
	if c.next.Gateway6.IsValid() {
		c.next.Gateway6 = cmp.Or(c.m.Gateways.Shared6(c.next), c.next.Gateway6)
	}

	return c.saveSurplus()
}

func distinct(addrs []netip.Prefix) (list []netip.Prefix) {
	for _, addr := range addrs {
		if !slices.Contains(list, addr) {
			list = append(list, addr)
		}
	}
	return list
}

// freeReplaced frees the addresses that a restarted workload does not get back.
func (c *change) freeReplaced(ctx context.Context) error {
	replaced := workload.Without(c.prev.Addresses, c.next.Addresses)
	if len(replaced) == 0 {
		return nil
	}

	c.m.cfg.Hooks.Gone(c.prev)
	return c.m.freeAddresses(ctx, c.next.ID, replaced)
}

// saveSurplus gives the new addresses of an existing device an owner on the disk, while the hooks decide.
func (c *change) saveSurplus() error {
	added := workload.Without(c.m.cfg.Pools.Addresses(c.next.ID), c.held)
	if c.creating || len(added) == 0 {
		return nil
	}

	waiting := c.prev
	waiting.Surplus = slices.Concat(waiting.Surplus, added)
	if !waiting.Phase.Exists() {
		waiting.Phase = workload.Unplugged
	}
	return c.m.put(waiting, writeNow)
}

// chooseGateways sets the gateways of the next record, and makes the host a member of the workload's named
// network if the workload needs it there. addrs are the requested addresses.
func (c *change) chooseGateways(ctx context.Context, a workload.Attach, addrs []netip.Prefix) (err error) {
	m, att := c.m, &c.next
	route := a.DefaultRoute || (att.Keep && att.HasDefaultRoute())
	resolver := a.Resolver || (att.SharedGateway.IsValid() && m.cfg.Names != nil)
	if !route && !resolver {
		return nil
	}

	// The host does not join the default network unless it is configured to.
	if att.Network != "" {
		_, err = m.Join(ctx, att.NetworkID)
	} else if m.cfg.Expose {
		_, err = m.Gateways.AwaitHost(ctx)
	}
	if err != nil {
		return err
	}

	if route {
		v4, v6, err := m.Gateways.Choose(ctx, *att, addrs)
		if err != nil {
			return err
		}
		att.Gateway = cmp.Or(v4, att.Gateway)
		att.Gateway6 = cmp.Or(v6, att.Gateway6)
	}

	att.SharedGateway, err = c.chooseSharedGateway(ctx, a.Movable || att.Movable())
	if att.Gateway.IsValid() {
		att.Gateway = cmp.Or(m.Gateways.Shared(*att), att.Gateway)
	}
	return err
}

// chooseSharedGateway returns the shared IPv4 gateway for a workload that needs a gateway or a resolver. The
// result is zero if the workload uses the host's own address.
func (c *change) chooseSharedGateway(ctx context.Context, mayMove bool) (netip.Prefix, error) {
	m, att := c.m, c.next
	if err := m.Gateways.Unsupported(); err != nil && mayMove {
		m.cfg.Log.Warn("gateway and resolver change when the workload moves", "attachment", att.ID, "err", err)
	}

	addr := dhcp.FirstIPv4(att.Addresses)
	if att.SharedGateway.Contains(addr.Addr()) || att.Phase == workload.Incoming {
		return att.SharedGateway, nil
	}

	wanted := mayMove || (att.Keep && att.TAP)
	if !wanted || m.cfg.Pools.V4 == nil || !m.Gateways.CanServe(att, addr.Addr()) {
		return netip.Prefix{}, nil
	}

	gateway, release, err := m.Directory.Gateway(ctx, att.NetworkID, addr.Masked())
	c.releaseGateway = release
	if err != nil && !mayMove && ctx.Err() == nil { // for example because the subnet is full
		m.cfg.Log.Warn("guest uses the host's own address as its gateway", "attachment", att.ID, "err", err)
		return netip.Prefix{}, nil
	}
	return gateway, err
}

// free frees the addresses that the next record no longer has.
func (c *change) free(ctx context.Context) error {
	m, id := c.m, c.prev.ID
	deletion, _ := c.intent.(workload.Delete)

	switch {
	case deletion.KeepAddresses:
		return nil
	case !c.next.Phase.Exists() && c.prev.Movable():
		return m.Directory.Release(ctx, id)
	case c.next.Phase == workload.Absent:
		return m.cfg.Pools.FreeAll(ctx, id)
	}

	surplus := workload.Without(c.prev.Surplus, slices.Concat(c.next.Surplus, c.next.Addresses))
	for _, addr := range surplus {
		m.Names.WithdrawAddress(c.prev, addr.Addr())
	}
	return m.freeAddresses(ctx, id, surplus)
}

// restoreAllocations frees the addresses that a change has allocated, and claims the addresses that it has freed.
func (c *change) restoreAllocations(ctx context.Context) error {
	m, id := c.m, c.prev.ID
	held := m.cfg.Pools.Addresses(id)
	if err := m.freeAddresses(ctx, id, workload.Without(held, c.held)); err != nil {
		return err
	}

	// The cluster's record still reserves the addresses of a movable workload.
	if c.prev.Movable() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()

	var err error
	for _, addr := range workload.Without(c.held, held) {
		err = errors.Join(err, m.cfg.Pools.Claim(ctx, id, addr))
	}
	return err
}
