package attach

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/overlayip"
)

// Edit calls edit with a locked attachment, and applies its changes to the names, the service, the health, the
// labels, the routes, the access rules and the addresses.
func (m *Manager) Edit(ctx context.Context, id string, edit func(*store.Attachment) error) error {
	unlock, err := m.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	before, known := m.Get(id)
	if !known || before.IsHost() {
		return m.notAttached(id)
	}
	att := before
	if err := edit(&att); err != nil {
		return err
	}
	if err := checkRemoval(before, att.Addresses); err != nil {
		return err
	}
	removed := without(before.Addresses, att.Addresses)
	if len(removed) > 0 && !m.machine.Present(before) {
		return fmt.Errorf("cannot remove an address of %s, which has no interface; detach it", id)
	}
	att.Addresses, att.Surplus = without(before.Addresses, removed), slices.Concat(before.Surplus, removed)
	if att.Service != before.Service && att.Service != "" {
		if att.Service, err = m.Services.prepare(ctx, store.Attachment{Network: att.Network, Addresses: att.Addresses}, att.Service); err != nil {
			return err
		}
	}
	if !slices.Equal(att.Names, before.Names) {
		att.Names = mergeNames(nil, m.Names.Scoped(att, att.Names))
		m.Names.warnIgnored(id, att.Names)
	}
	if before.Keep && !att.Keep {
		return fmt.Errorf("%s is kept until it is detached", id)
	}
	if err := checkUnchanged(before, att); err != nil {
		return err
	}
	if err := m.checkRules(before, att); err != nil {
		return err
	}
	att, err = m.change(ctx, before, true, func(c *change) error {
		if err := c.apply(ctx, att, nil); err != nil || len(removed) == 0 {
			return err
		}
		return c.admit(ctx, c.current) // a hook must cover an address for as long as the interface has it
	})
	if err != nil {
		return err
	}
	if len(removed) == 0 {
		return m.Moves.commit(ctx, att)
	}
	// No other workload may get an address while a hook still attributes the address to this workload.
	m.cfg.Log.Info("addresses removed", "attachment", id, "left", att.Addresses)
	return m.releaseSurplus(context.WithoutCancel(ctx), att)
}

// checkRemoval returns an error unless an attachment can keep working with only the addresses in left.
func checkRemoval(att store.Attachment, left []netip.Prefix) error {
	kept := slices.DeleteFunc(slices.Clone(att.Addresses), func(addr netip.Prefix) bool { return !slices.Contains(left, addr) })
	switch v4, _ := overlayip.Split(att.Addresses); {
	case len(kept) != len(left):
		return fmt.Errorf("cannot add an address to %s with an update; attach it again", att.ID)
	case att.Movable() && len(left) != len(att.Addresses):
		return fixedAddressesError(att.ID, att.Addresses)
	case len(left) == 0 && len(att.Addresses) > 0:
		return fmt.Errorf("cannot remove the last address of %s; detach it", att.ID)
	case att.DHCP && !slices.ContainsFunc(left, func(p netip.Prefix) bool { return p.Addr().Is4() }):
		return fmt.Errorf("cannot remove the last IPv4 address of %s, which uses DHCP; detach it", att.ID)
	case att.Network != "" && len(v4) > 0 && !slices.Contains(left, v4[0]):
		return fmt.Errorf("%w: the MAC address of %s is derived from %s; detach it completely", ErrUnsupported, att.ID, v4[0])
	}
	return nil
}
