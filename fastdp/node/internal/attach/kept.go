package attach

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/host/dhcp"
)

// recall completes a request for a kept workload with what earlier requests have asked for. It refuses a
// request that contradicts the workload's identity.
func (m *Manager) recall(ctx context.Context, want *store.Attachment, o *Options) error {
	kept, known := m.Get(want.ID)
	if !known {
		return m.checkSetAside(*want)
	}
	if !kept.Keep {
		return nil
	}
	if kept.RulesLost && !want.Restricted() {
		return fmt.Errorf("the access rules of %s are lost; give it a list, which you can lift afterwards, or detach it", want.ID)
	}
	if err := m.checkIdentity(ctx, movable.IdentityOf(kept), *want, *o); err != nil {
		return err
	}
	want.Network = kept.NetworkID
	want.Service = cmp.Or(want.Service, kept.Service)
	if kept.HasDefaultRoute() && !o.DefaultRoute {
		o.DefaultRoute = true
		want.FallbackRoute = kept.FallbackRoute
	}
	o.Resolver = o.Resolver || kept.SharedGateway.IsValid() && m.cfg.Names != nil
	if mac, err := net.ParseMAC(kept.MAC); err == nil {
		o.MAC = mac
	}
	return nil
}

// checkIdentity returns an error if a request cannot mean the workload with an identity.
func (m *Manager) checkIdentity(ctx context.Context, kept movable.Identity, want store.Attachment, o Options) error {
	if kept.TAP != want.TAP {
		return fmt.Errorf("%s is already attached and kept, and cannot change between a namespace and a virtual machine; detach it first", want.ID)
	}
	if o.MAC != nil && kept.Network == "" && kept.MAC != "" && o.MAC.String() != kept.MAC {
		return fmt.Errorf("%s is kept with the MAC address %s; detach it first", want.ID, kept.MAC)
	}
	joined, err := m.Networks.choose(ctx, cmp.Or(want.Network, kept.NetworkID), o.Subnet)
	if err == nil && joined.ID != kept.NetworkID {
		return fmt.Errorf("%s %w; name that network, or detach it first", want.ID, ErrOtherNetwork)
	}
	return err
}

// requestedAddresses returns the addresses for a request. A kept workload gets no further address unless the
// request asks for it.
func (m *Manager) requestedAddresses(ctx context.Context, att store.Attachment, wanted []netip.Prefix, o Options) ([]netip.Prefix, error) {
	switch {
	case o.NoAddress:
		return att.Addresses, nil
	case att.Movable():
		return att.Addresses, checkFixed(att.ID, att.Addresses, wanted, o.Subnet)
	case att.Keep && dhcp.FirstIPv4(att.Addresses).IsValid() && len(wanted) == 0 && !o.Subnet.IsValid():
		return att.Addresses, nil
	}
	return m.Networks.addresses(ctx, att, wanted, o.Subnet)
}

// checkFixed returns an error if a request asks for an address that a movable workload does not have.
func checkFixed(id string, has, wanted []netip.Prefix, subnet netip.Prefix) error {
	inSubnet := func(p netip.Prefix) bool { return subnet.Contains(p.Addr()) }
	if len(without(wanted, has)) > 0 || subnet.IsValid() && !slices.ContainsFunc(has, inSubnet) {
		return fixedAddressesError(id, has)
	}
	return nil
}

func fixedAddressesError(id string, addrs []netip.Prefix) error {
	return fmt.Errorf("%s is movable, so its addresses %v cannot change; detach it first", id, addrs)
}

// checkSetAside refuses a request for a new workload that lacks a list which a former peer of this
// host has for the ID. After a restore on other hardware, a guest would otherwise start unprotected.
func (m *Manager) checkSetAside(want store.Attachment) error {
	peers, err := m.cfg.Store.FormerPeers()
	for _, former := range peers {
		kept := former.Attachment(want.ID)
		opensInbound := kept.AllowFrom != nil && want.AllowFrom == nil
		opensOutbound := kept.AllowTo != nil && want.AllowTo == nil

		if kept.Keep && (opensInbound || opensOutbound) {
			return fmt.Errorf("the access rules of %s are set aside in %s; repeat them, or stop the daemon and %s %s",
				want.ID, m.cfg.Store.SetAsideFile(), m.cfg.Terms.Of(nodeext.TermSetName), former.Name)
		}
	}
	return err
}

// claimKept claims the addresses of a parked workload that the allocator has forgotten, because
// its file was lost or is older, or because of a start with a mistyped range.
func (m *Manager) claimKept(ctx context.Context, att store.Attachment) {
	held := m.cfg.Pools.Addresses(att.ID)
	if att.Movable() || dhcp.FirstIPv4(held).IsValid() {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	for _, addr := range att.Addresses {
		if !m.cfg.Range.Contains(addr.Addr()) {
			continue
		}
		if err := m.cfg.Pools.Claim(ctx, att.ID, addr); err != nil {
			m.cfg.Log.Warn("address of a kept workload not restored", "attachment", att.ID, "addr", addr, "err", err)
		}
	}
}

// passToParked gives the freed addresses of an attachment to the parked workloads that have them too. A restore
// from a backup causes such duplicates. If a request has locked a workload, that request claims its addresses.
func (m *Manager) passToParked(ctx context.Context, ended store.Attachment) {
	for _, p := range ended.Addresses {
		for _, other := range m.WithAddress(p.Addr()) {
			if other.Keep && other.ID != ended.ID {
				m.WithLock(other, func(parked store.Attachment) { m.claimKept(ctx, parked) })
			}
		}
	}
}
