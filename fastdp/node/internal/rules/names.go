package rules

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/peerclass"
	"github.com/overweave/overweave/mesh/peer"
)

// A name is a name that some list mentions.
type name struct {
	key   nameKey
	id    uint32
	users int
	addrs map[netip.Addr]peer.Name // with the peer that has registered each address; empty for an outside name
}

func (n *name) grouping() acl.Grouping {
	if n.key.outside {
		return gate.ByAnswer
	}
	return gate.ByName
}

// names follows the DNS records of the names that the lists mention.
type names struct {
	byKey    map[nameKey]*name
	lastName uint32
	features map[netip.Addr][]peerclass.Feature // the names of each address, in the order of their IDs
	departed map[netip.Addr]bool                // the addresses that have lost a name or the resolver since the last review

	// The DNS table reports changes while it is locked, so these fields have a mutex of their own.
	changesMu sync.Mutex
	watched   map[string][]*name // by nameKey.name
	changed   map[*name]bool
}

// NameChanged implements dns.Config.OnName.
func (m *Manager) NameChanged(full string) {
	m.changesMu.Lock()
	defer m.changesMu.Unlock()
	for _, n := range m.watched[full] {
		m.changed[n] = true
		chans.Wake(m.wake)
	}
}

func (m *Manager) acquireName(key nameKey) *name {
	n := m.byKey[key]
	if n == nil {
		m.lastName++
		n = &name{key: key, id: m.lastName}
		m.byKey[key] = n
		if !key.outside {
			m.changesMu.Lock()
			m.watched[key.name], m.changed[n] = append(m.watched[key.name], n), true
			m.changesMu.Unlock()
		}
	}
	n.users++
	return n
}

func (m *Manager) releaseName(n *name) {
	n.users--
	if n.users > 0 {
		return
	}
	delete(m.byKey, n.key)
	for addr := range n.addrs {
		m.setFeature(addr, n, false)
	}
	m.changesMu.Lock()
	defer m.changesMu.Unlock()
	delete(m.changed, n)
	m.watched[n.key.name] = without(m.watched[n.key.name], []*name{n})
	if len(m.watched[n.key.name]) == 0 {
		delete(m.watched, n.key.name)
	}
}

// readNames reads the records of the names that have changed.
func (m *Manager) readNames() {
	m.changesMu.Lock()
	changed := slices.Collect(maps.Keys(m.changed))
	clear(m.changed)
	m.changesMu.Unlock()
	for _, n := range changed {
		before := n.addrs
		n.addrs = map[netip.Addr]peer.Name{}
		for _, e := range m.entriesOf(n.key.name) {
			if n.key.admits(e.Addr) {
				n.addrs[e.Addr] = e.Origin
			}
		}
		for addr := range n.addrs {
			if _, had := before[addr]; !had {
				m.setFeature(addr, n, true)
			}
		}
		for addr, origin := range before {
			if _, has := n.addrs[addr]; !has {
				m.setFeature(addr, n, false)
				m.noteDeparture(addr, origin)
			}
		}
	}
}

// entriesOf returns the entries of a name that may grant access. There are no such entries if DNS was disabled after
// a workload had got its rules.
func (m *Manager) entriesOf(full string) []dns.Entry {
	if m.cfg.Names == nil {
		return nil
	}

	return slices.DeleteFunc(m.cfg.Names.EntriesOf(full), func(e dns.Entry) bool { return m.cfg.Names.IsStale(e.Origin) })
}

// noteDeparture schedules a review of the connections of an address that has lost a name. The address may have a new
// owner already, which could have used the name until now. The connections stay if the name has only expired because
// the mesh has lost its host.
func (m *Manager) noteDeparture(addr netip.Addr, origin peer.Name) {
	if _, up := m.cfg.Bus.Member(origin); up {
		m.departed[addr] = true
		chans.Wake(m.wake)
	}
}

func (m *Manager) setFeature(addr netip.Addr, n *name, has bool) {
	features := without(m.features[addr], []peerclass.Feature{{ID: n.id}}) // a copy, because the class keeps the slice
	if has {
		features = sortFeatures(append(features, peerclass.Feature{ID: n.id}))
	}
	m.features[addr] = features
	if len(features) == 0 {
		delete(m.features, addr)
	}
	m.byName.Set(addr, features)
}

func sortFeatures(list []peerclass.Feature) []peerclass.Feature {
	slices.SortFunc(list, func(a, b peerclass.Feature) int { return cmp.Compare(a.ID, b.ID) })
	return slices.Compact(list)
}
