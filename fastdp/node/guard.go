package node

import (
	"context"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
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

	for _, att := range b.found.Known {
		n.unguarded.note(att)
	}
	isExempt := func(id string) bool {
		att, known := n.attachments.Get(id)
		return known && att.Phase.HasDevice() && !att.Guarded && !att.Router
	}

	announce := func(context.Context) (repairs []string, err error) {
		public := n.host.Public()
		enforced := public == nil || (*host.Host)(public).Gate().Unguarded() == nil
		return nil, n.announced.SetAddressGuard(hasRange && enforced && !n.unguarded.any(isExempt))
	}
	n.host.Maintain("announcement of the address guard", announce)
	_, err := announce(context.Background())
	return err
}

// unguardedIDs lists the workloads that may lack the default guards, so that a repair pass need not look at all
// workloads. It is safe for concurrent use.
type unguardedIDs struct {
	mu  sync.Mutex
	ids []string
}

func (u *unguardedIDs) note(att workload.Record) {
	if att.Guarded || att.IsHost() {
		return
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	if !slices.Contains(u.ids, att.ID) {
		u.ids = append(u.ids, att.ID)
	}
}

// any reports whether a listed workload is still exempt. It forgets the workloads that it finds not to be.
func (u *unguardedIDs) any(isExempt func(id string) bool) bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	for len(u.ids) > 0 && !isExempt(u.ids[0]) {
		u.ids = u.ids[1:]
	}
	return len(u.ids) > 0
}
