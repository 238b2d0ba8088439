package routing

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
)

// Declared returns the host's routes and restrictions for a backup. The routes have the IDs of
// their networks instead of the names.
func (m *Manager) Declared() backup.Host {
	m.mu.Lock()
	defer m.mu.Unlock()

	restricted := m.restrictions.Load()
	h := backup.Host{RestrictOutbound: restricted.Outbound, RestrictInbound: restricted.Inbound}
	for _, r := range m.records {
		route := backup.Route{Prefix: r.Prefix, Network: r.NetworkID, NoMasquerade: r.NoMasquerade, Inbound: r.Inbound}
		for _, p := range restricted.Closed[r.NetworkID] {
			if r.Prefix.Bits() == 0 && r.Prefix.Overlaps(p) {
				route.Closed = append(route.Closed, p)
			}
		}
		slices.SortFunc(route.Closed, netip.Prefix.Compare)
		h.Routes = append(h.Routes, route)
	}
	return h
}

// RestrictHost adds the restrictions of a former gateway. It never lifts a restriction.
func (m *Manager) RestrictHost(outbound, inbound bool) error {
	return m.tighten(func(r *restrictions) {
		r.Outbound = r.Outbound || outbound
		r.Inbound = r.Inbound || inbound
	})
}

// RestrictExits closes subnets to the present and future exit routes of a network.
func (m *Manager) RestrictExits(networkID string, subnets []netip.Prefix) error {
	return m.tighten(func(r *restrictions) {
		closed := slices.Concat(r.Closed[networkID], subnets)
		slices.SortFunc(closed, netip.Prefix.Compare)
		r.Closed[networkID] = slices.Compact(closed)
	})
}

// tighten lets edit change a copy of the restrictions, and puts the result into effect.
func (m *Manager) tighten(edit func(*restrictions)) error {
	m.mu.Lock()
	next := *m.restrictions.Load()
	next.Closed = maps.Collect(maps.All(next.Closed))
	edit(&next)
	m.restrictFrom(next)
	err := m.cfg.HostAddrs.Refresh()
	m.mu.Unlock()

	return errors.Join(err, m.cfg.Store.Flush())
}
