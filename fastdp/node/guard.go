package node

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/internal/host/engine"
)

// addressRanges returns the ranges of the address guard. Either may be zero.
func (b *builder) addressRanges() []netip.Prefix {
	v4, v6 := b.settings.IPAM.Universe, b.settings.IPAM6.Range
	switch {
	case !b.ipv6, v6.IsValid():
	case b.engines != nil:
		v6, _ = b.engines.IPAM6.Prefixes()
	default:
		v6 = b.previousRange6()
	}
	return []netip.Prefix{v4, v6}
}

// previousRange6 returns the derived IPv6 range as the saved addresses show it. The host is opened before the
// allocator that knows the range, and the running workloads must stay guarded meanwhile.
func (b *builder) previousRange6() netip.Prefix {
	const derivedBits = 48 // RFC 4193
	for _, h := range b.saved6.Holdings {
		if addr := h.Addr.Addr(); addr.IsPrivate() {
			return netip.PrefixFrom(addr, derivedBits).Masked()
		}
	}
	return netip.Prefix{}
}

// announceGuard keeps the peers informed whether all workloads of this host have the address guard, apart from routers.
// They warn about access rules that rely on the other hosts.
func (b *builder) announceGuard() error {
	n := b.Node
	hasRange := b.settings.IPAM.Universe.IsValid() || b.ipv6

	// Only a workload of a previous run can lack the guard, so the list never grows.
	var earlier []string
	for _, att := range b.found.Known {
		if !att.Guarded && !att.IsHost() {
			earlier = append(earlier, att.ID)
		}
	}
	isExempt := func(id string) bool {
		att, known := n.attachments.Get(id)
		return known && att.Phase.HasDevice() && !att.Guarded && !att.Router
	}

	announce := func(context.Context) (repairs []string, err error) {
		for len(earlier) > 0 && !isExempt(earlier[0]) {
			earlier = earlier[1:]
		}
		host := n.host.Public()
		enforced := host == nil || (*engine.Host)(host).Gate().Unguarded() == nil
		return nil, n.announced.SetAddressGuard(hasRange && enforced && len(earlier) == 0)
	}
	n.host.Maintain("announcement of the address guard", announce)
	_, err := announce(context.Background())
	return err
}
