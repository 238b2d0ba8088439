package rules

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/internal/engine/acl"
	"github.com/overweave/overweave/internal/engine/chans"
)

// internet holds the current meaning of the peer [allow.Internet]. Lists compile that peer like a set of prefixes, so
// literal addresses and names need no further mechanism, and no DNS answer can widen it.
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
	return l != nil && slices.ContainsFunc(l.rules, func(r rule) bool { return r.internet != nil })
}

// acquireInternet counts a new list with the peer [allow.Internet].
func (m *Manager) acquireInternet() {
	m.internet.lists++
	if !m.loaded { // the node may not be built yet, and the first flush replaces all chains anyway
		m.internet.outdated.Store(true)
	} else if m.internet.lists == 1 {
		m.internet.addrs = acl.Public(m.cfg.Cluster())
	}
}

// followCluster gives the lists with the peer [allow.Internet] new chains if the cluster's public addresses have changed.
func (m *Manager) followCluster() {
	if !m.internet.outdated.Swap(false) || m.internet.lists == 0 {
		return
	}
	addrs := acl.Public(m.cfg.Cluster())
	if slices.Equal(addrs, m.internet.addrs) {
		return
	}
	m.internet.addrs, m.internet.changed = addrs, true
	chans.Wake(m.wake)
	if len(m.pending.AddedSubjects) > 0 { // one change cannot both add a subject and remove it
		m.pending.Reset = true
	}
	m.pending.RemovedSubjects = append(m.pending.RemovedSubjects, m.internetSubjects()...)
	for _, l := range m.lists {
		if l.hasInternet() {
			m.pending.RemovedChains = append(m.pending.RemovedChains, l.chain)
			m.buildChain(l)
		}
	}
	m.pending.AddedSubjects = append(m.pending.AddedSubjects, m.internetSubjects()...)
}

func (m *Manager) internetSubjects() (subjects []acl.Subject) {
	for _, w := range m.byPort {
		for _, s := range w.subjects() {
			if w.lists[s.Direction].hasInternet() {
				subjects = append(subjects, s)
			}
		}
	}
	return subjects
}

// wasInternet reports whether the peer of a connection is a public address that a list's internet does not have now.
func (m *Manager) wasInternet(c allow.Connection) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, dir := range []acl.Direction{acl.Egress, acl.Ingress} {
		_, peer := ends(c, dir)
		if w := m.restricted(c, dir); w != nil && w.lists[dir].hasInternet() && acl.IsPublic(peer) && !m.internet.addrs.Contains(peer) {
			return true
		}
	}
	return false
}

// contains reports whether the rule's prefix, or the internet, has an address. It does not consider names.
func (r rule) contains(addr netip.Addr) bool {
	return r.Prefix.Contains(addr) || r.internet != nil && r.internet.addrs.Contains(addr)
}
