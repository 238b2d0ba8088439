package rules

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/node/internal/publicaddr"
	"github.com/overweave/overweave/internal/base/chans"
)

// internet holds the current meaning of the peer [allow.Internet]. All lists share that peer as
// [acl.InternetClass], which is a set of addresses, so no DNS answer can widen it.
type internet struct {
	addrs    acl.Spans
	lists    int         // the lists that have the peer; addrs is not maintained without such a list
	outdated atomic.Bool // the result of Config.Cluster may have changed
	changed  bool        // addrs has changed since the last review
}

// ClusterChanged tells m that the result of Config.Cluster or Config.IsInside may have changed. It does not block.
func (m *Manager) ClusterChanged() {
	m.internet.outdated.Store(true)
	chans.Wake(m.insideChanged)
	chans.Wake(m.wake)
}

func (l *list) hasInternet() bool {
	return l != nil && len(l.internetPorts) > 0
}

// acquireInternet counts a new list with the peer [allow.Internet].
func (m *Manager) acquireInternet() {
	m.internet.lists++
	if m.internet.lists == 1 {
		m.internet.outdated.Store(true)
	}
}

// followCluster updates the addresses of the internet if the excluded prefixes have changed.
func (m *Manager) followCluster() {
	if !m.internet.outdated.Swap(false) || m.internet.lists == 0 {
		return
	}
	addrs := publicaddr.Except(m.cfg.Cluster())
	if slices.Equal(addrs, m.internet.addrs) {
		return
	}

	m.internet.addrs = addrs
	m.pending.Internet = &addrs

	m.internet.changed = true
	chans.Wake(m.wake)
}

// wasInternet reports whether the peer of a connection is a public address that a list's internet does not have now.
func (m *Manager) wasInternet(c allow.Connection) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, dir := range []acl.Direction{acl.Egress, acl.Ingress} {
		_, peer := ends(c, dir)
		if w := m.restricted(c, dir); w != nil && w.lists[dir].hasInternet() && publicaddr.Contains(peer) && !m.internet.addrs.Contains(peer) {
			return true
		}
	}
	return false
}

// contains reports whether the rule's prefix, or the internet, has an address. It does not consider names.
func (r rule) contains(addr netip.Addr) bool {
	return r.Prefix.Contains(addr) || r.internet != nil && r.internet.addrs.Contains(addr)
}
