package rules

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

// metadataServices6 are the IPv6 addresses at which Amazon EC2 and Google Compute Engine give a host its credentials. Their
// IPv4 addresses are link-local.
var metadataServices6 = []netip.Addr{netip.MustParseAddr("fd00:ec2::254"), netip.MustParseAddr("fd20:ce::254")}

// isProtected reports whether no answer may open an address. Whoever controls an allowed name could otherwise point it at
// the overlay or at a host.
func (m *Manager) isProtected(addr netip.Addr) bool {
	return !addr.IsGlobalUnicast() || addr.Is4In6() || slices.Contains(metadataServices6, addr) || m.cfg.IsInside(addr)
}

// guardAnswers closes the addresses that become protected after an answer has opened them, until ctx is canceled.
// That happens when a host joins, or takes over a floating address.
func (m *Manager) guardAnswers(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.insideChanged:
		}
		began := time.Now()
		for port, h := range m.histories.all() {
			if !h.isRestricted() {
				continue
			}
			protected := slices.DeleteFunc(h.addrs(), func(addr netip.Addr) bool { return !m.isProtected(addr) })
			if len(protected) > 0 {
				m.withdrawAnswers(port, h, protected)
			}
		}
		_ = backoff.Sleep(ctx, reviewPauseFactor*time.Since(began)) // the select notices that ctx is canceled
	}
}

// withdrawAnswers removes addresses from the history of a port. Run then closes them, and ends their connections.
func (m *Manager) withdrawAnswers(port string, h *history, addrs []netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := m.byPort[port]
	if w == nil || w.history != h || w.lists[acl.Egress] == nil { // the list has just been lifted
		return
	}
	for _, addr := range addrs {
		m.removeProtected(w, addr)
		m.departed[addr] = true
	}
	m.saverOf(true).wake()
	chans.Wake(m.wake)
}
