package attach

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/ipam"
)

// claimTimeout bounds a claim that no user waits for. A claim needs the peer that owns the address's range.
const claimTimeout = 2 * time.Second

// requestedAddresses returns the addresses for a request. A kept workload gets no further address unless the
// request asks for it. The record must have been stored, so that its network cannot be removed any more.
func (m *Manager) requestedAddresses(ctx context.Context, att workload.Record, req workload.Request) ([]netip.Prefix, error) {
	asksForMore := len(req.Addresses) > 0 || req.Subnet.IsValid()
	has4 := dhcp.FirstIPv4(att.Addresses).IsValid()
	complete := att.Keep && has4 && !asksForMore
	if req.NoAddress || att.Movable() || complete {
		return att.Addresses, nil
	}

	if att.Network != "" {
		return m.memberAddresses(ctx, att, req)
	}

	// A kept workload that has only IPv6 addresses gets an IPv4 address. It must not also get an address
	// in the default IPv6 subnet, if it is in another subnet.
	if att.Keep && len(att.Addresses) > 0 && !asksForMore {
		if m.cfg.Pools.V4 == nil {
			return att.Addresses, nil
		}
		addrs, err := m.addresses(ctx, att.ID, nil, m.cfg.Pools.V4.DefaultSubnet())
		return slices.Concat(att.Addresses, addrs), err
	}

	addrs, err := m.addresses(ctx, att.ID, req.Addresses, req.Subnet)
	for _, addr := range workload.Without(addrs, att.Addresses) {
		if other, named := m.cfg.Networks.Containing(addr.Addr()); named {
			return nil, fmt.Errorf("%w: address %s is in network %s; join that network, or choose another subnet",
				workload.ErrUnsupported, addr.Addr(), other)
		}
	}
	return addrs, err
}

// memberAddresses claims the requested addresses for a member of a named network, and allocates an address of
// each other IP family.
func (m *Manager) memberAddresses(ctx context.Context, att workload.Record, req workload.Request) ([]netip.Prefix, error) {
	joined, err := m.LookupNetwork(ctx, att.NetworkID)
	if err != nil {
		return nil, err
	}

	for _, addr := range req.Addresses {
		if addr.Masked() != joined.Subnet && addr.Masked() != joined.Subnet6 {
			return nil, fmt.Errorf("%w: address %s is not in network %s, or has another prefix length", workload.ErrUnsupported, addr, joined)
		}
	}

	inFamily := func(claims []netip.Prefix, subnet netip.Prefix) ([]netip.Prefix, error) {
		managed := subnet.IsValid() && m.cfg.Pools.Handles(subnet.Addr())
		if len(claims) == 0 && !managed {
			return nil, nil
		}
		return m.addresses(ctx, att.ID, claims, subnet)
	}

	wanted4, wanted6 := overlayip.Split(req.Addresses)

	// A member's MAC address contains its IPv4 address, and only the hypervisor can change the MAC address.
	mac, _ := net.ParseMAC(req.MAC) // it may be empty
	if addr := netmac.Addr(mac); att.Existing && len(wanted4) == 0 && joined.Subnet.Contains(addr) {
		wanted4 = []netip.Prefix{netip.PrefixFrom(addr, joined.Subnet.Bits())}
	}

	v4, err := inFamily(wanted4, joined.Subnet)
	if err != nil {
		return nil, err
	}
	v6, err := inFamily(wanted6, joined.Subnet6)
	return slices.Concat(v4, v6), err
}

// addresses claims the wanted addresses. If wanted is empty, it allocates addresses in a subnet, which may be zero.
func (m *Manager) addresses(ctx context.Context, id string, wanted []netip.Prefix, subnet netip.Prefix) ([]netip.Prefix, error) {
	m.Extras.Reserve(ctx)
	if len(wanted) == 0 {
		return m.allocateIn(ctx, id, subnet)
	}

	for _, addr := range wanted {
		if err := m.claimRequested(ctx, id, addr); err != nil {
			return nil, err
		}
	}
	return wanted, nil
}

func (m *Manager) allocateIn(ctx context.Context, id string, subnet netip.Prefix) ([]netip.Prefix, error) {
	if !m.cfg.Pools.Enabled() {
		return nil, fmt.Errorf("%w: address allocation is disabled; request a specific address, or set %s",
			workload.ErrUnsupported, m.cfg.Terms.Of(nodeext.TermRange))
	}

	// Only the IPv4 allocator has exclusions.
	reserved6 := slices.DeleteFunc(m.Directory.Reserved(), netip.Addr.Is4)

	addrs, err := m.cfg.Pools.AllocatePreferred(ctx, id, subnet, ipam.Preference{Avoid: reserved6})
	if errors.Is(err, ipam.ErrReleased) {
		err = fmt.Errorf("%w by %s; restart the daemon to rejoin the cluster", err, m.cfg.Terms.Of(nodeext.TermLeave))
	}
	return addrs, err
}

func (m *Manager) claimRequested(ctx context.Context, id string, addr netip.Prefix) error {
	if !m.cfg.Pools.Handles(addr.Addr()) {
		// A running container keeps the IPv6 addresses that it got before IPv6 was turned off.
		if addr.Addr().Is6() && !slices.Contains(m.record(id).Addresses, addr) {
			return fmt.Errorf("claim %s: %w", addr, overlayip.Disabled(addr.Addr(), m.cfg.Terms))
		}
		return nil
	}

	// The container may now ask for an address that it has added by itself.
	if err := m.freeAddresses(ctx, workload.ExtraPrefix+id, []netip.Prefix{addr}); err != nil {
		return err
	}
	return m.Claim(ctx, id, addr)
}

// freeAddresses frees the given addresses of an owner. It skips addresses that the owner does not have.
func (m *Manager) freeAddresses(ctx context.Context, owner string, addrs []netip.Prefix) (err error) {
	if len(addrs) == 0 {
		return nil
	}

	for _, addr := range m.cfg.Pools.Addresses(owner) {
		if overlayip.Has(addrs, addr.Addr()) {
			err = errors.Join(err, m.cfg.Pools.Free(ctx, owner, addr.Addr()))
		}
	}
	return err
}

// reusable returns the recorded addresses that a new device of a workload may use again. Another host may
// have allocated an address while this host was down. Another container may have an address if the process
// was killed after it freed the address but before it deleted the record.
func (m *Manager) reusable(ctx context.Context, att workload.Record) ([]netip.Prefix, error) {
	if att.Keep {
		m.claimKept(ctx, att)
	}

	lost, err := m.cfg.Pools.Verify(ctx, att.ID)
	if len(lost) > 0 {
		m.cfg.Log.Warn("container addresses given up: another host is using them", "attachment", att.ID, "addresses", lost)
	}

	held := m.cfg.Pools.Addresses(att.ID)
	return slices.DeleteFunc(slices.Clone(att.Addresses), func(addr netip.Prefix) bool {
		unmanaged := addr.Addr().Is4() && !m.cfg.Pools.Handles(addr.Addr())
		return !unmanaged && !overlayip.Has(held, addr.Addr())
	}), err
}

// claimKept claims the addresses of a kept workload that the allocator has forgotten, because its file was
// lost or is older, or because of a start with a mistyped range.
func (m *Manager) claimKept(ctx context.Context, att workload.Record) {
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

// passToKept gives the addresses of a deleted workload to the kept workloads that have them too. A restore
// from a backup causes such duplicates.
func (m *Manager) passToKept(ctx context.Context, deleted workload.Record) {
	for _, p := range deleted.Addresses {
		for _, other := range m.WithAddress(p.Addr()) {
			// If a request has locked the workload, that request claims the addresses.
			_ = m.tryUpdate(ctx, other.ID, func(other workload.Record) error {
				if other.Keep {
					m.claimKept(ctx, other)
				}
				return nil
			})
		}
	}
}

// claimDeclared claims exactly the addresses of a workload from a backup.
func (m *Manager) claimDeclared(ctx context.Context, att workload.Record) error {
	// The network may have been removed before the record was stored.
	if att.NetworkID != "" {
		if _, err := m.LookupNetwork(ctx, att.NetworkID); err != nil {
			return err
		}
	}

	// A workload that has moved has an IPv6 address from the block of its first host. Only that host can
	// claim the address, and it does so when it gets the workload's record.
	claims := slices.DeleteFunc(slices.Clone(att.Addresses), func(p netip.Prefix) bool {
		first, isMember := m.cfg.Bus.Member(ipam.BlockOwner(p.Addr()))
		return att.Movable() && isMember && first.Name != m.cfg.Bus.Self().Name
	})
	if len(claims) == 0 {
		return nil
	}

	_, err := m.addresses(ctx, att.ID, claims, netip.Prefix{})
	return err
}
