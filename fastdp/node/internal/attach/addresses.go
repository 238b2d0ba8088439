package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/ipam"
)

// addresses claims the wanted addresses. If there are none, it allocates addresses in a subnet, which may be zero.
func (m *Manager) addresses(ctx context.Context, id string, wanted []netip.Prefix, subnet netip.Prefix) ([]netip.Prefix, error) {
	m.Extras.Reserve(ctx)
	if len(wanted) == 0 {
		if !m.cfg.Pools.Enabled() {
			return nil, fmt.Errorf("%w: address allocation is disabled; request a specific address, or set %s", ErrUnsupported, m.cfg.Terms.Of(nodeext.TermRange))
		}
		reserved6 := slices.DeleteFunc(m.Moves.Directory.Reserved(), netip.Addr.Is4) // only the IPv4 allocator has exclusions
		addrs, err := m.cfg.Pools.AllocatePreferred(ctx, id, subnet, ipam.Preference{Avoid: reserved6})
		if errors.Is(err, ipam.ErrReleased) {
			err = fmt.Errorf("%w by %s; restart the daemon to rejoin the cluster", err, m.cfg.Terms.Of(nodeext.TermLeave))
		}
		return addrs, err
	}
	for _, addr := range wanted {
		if !m.cfg.Pools.Handles(addr.Addr()) {
			// A running container keeps the IPv6 addresses that it got before IPv6 was turned off.
			if att, _ := m.Get(id); addr.Addr().Is6() && !slices.Contains(att.Addresses, addr) {
				return nil, fmt.Errorf("claim %s: %w", addr, overlayip.Disabled(addr.Addr(), m.cfg.Terms))
			}
			continue
		}
		if extra := overlayip.ExtraPrefix + id; overlayip.Has(m.cfg.Pools.Addresses(extra), addr.Addr()) {
			if err := m.cfg.Pools.Free(ctx, extra, addr.Addr()); err != nil { // the container now asks for an address that it added
				return nil, err
			}
		}
		if err := m.Claim(ctx, id, addr); err != nil {
			return nil, err
		}
	}
	return wanted, nil
}

// reusable returns the recorded addresses that a new interface of the attachment may use again. Another host may
// have allocated an address while this host was down. Another container may have an address if the process was
// killed after it freed the address but before it deleted the attachment.
func (m *Manager) reusable(ctx context.Context, id string, recorded []netip.Prefix) ([]netip.Prefix, error) {
	lost, err := m.cfg.Pools.Verify(ctx, id)
	if len(lost) > 0 {
		m.cfg.Log.Warn("container addresses given up: another host is using them", "attachment", id, "addresses", lost)
	}
	held := m.cfg.Pools.Addresses(id)
	return slices.DeleteFunc(slices.Clone(recorded), func(addr netip.Prefix) bool {
		unmanaged := addr.Addr().Is4() && !m.cfg.Pools.Handles(addr.Addr())
		return !unmanaged && !overlayip.Has(held, addr.Addr())
	}), err
}
