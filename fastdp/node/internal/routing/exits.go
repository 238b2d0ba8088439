package routing

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/network"
)

// This file keeps the host's exit routes away from the subnets of other networks' routes, even after those routes
// have ended.

// maxClosed bounds the closed subnets of one network, which other peers can extend. The firewall excludes the
// subnets of existing routes in any case.
const maxClosed = 1024

// closeSubnets closes the subnets of the present routes. The caller holds mu.
func (m *Manager) closeSubnets() { m.changeClosed(func(map[string][]netip.Prefix) {}) }

// changeClosed lets edit change the closed subnets, and then closes the subnets of the present routes. The caller
// holds mu.
func (m *Manager) changeClosed(edit func(closed map[string][]netip.Prefix)) {
	routes := m.cfg.Registry.Routes()
	m.cfg.Restrictions.change(func(next *restrictions) {
		edit(next.closed)
		maps.DeleteFunc(next.closed, func(id string, _ []netip.Prefix) bool { return m.isRemoved(id) })

		for _, r := range m.records {
			if r.Prefix.Bits() > 0 {
				continue
			}
			for _, route := range routes {
				closed := next.closed[r.NetworkID]
				excluded := route.Prefix.Bits() > 0 && route.NetworkID != r.NetworkID && r.Prefix.Overlaps(route.Prefix)
				if excluded && len(closed) < maxClosed && !slices.Contains(closed, route.Prefix) {
					next.closed[r.NetworkID] = append(slices.Clip(closed), route.Prefix)
				}
			}
		}
	})
}

// RestrictExits closes subnets to the present and future exit routes of a network.
func (m *Manager) RestrictExits(networkID string, subnets []netip.Prefix) error {
	m.mu.Lock()
	m.changeClosed(func(closed map[string][]netip.Prefix) {
		all := slices.Concat(closed[networkID], subnets)
		slices.SortFunc(all, netip.Prefix.Compare)
		closed[networkID] = slices.Compact(all)
	})
	err := m.cfg.HostAddrs.Refresh()
	m.mu.Unlock()

	return errors.Join(err, m.cfg.Store.Flush())
}

// UnrestrictExit lets one exit route lead to the subnets of removed routes. It reports whether the host is a gateway
// for that exit route.
func (m *Manager) UnrestrictExit(exit network.Offer) (found bool, err error) {
	found, err = m.unrestrictExit(exit)
	return found, errors.Join(err, m.cfg.Store.Flush())
}

func (m *Manager) unrestrictExit(exit network.Offer) (found bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.ContainsFunc(m.records, func(r record) bool { return sameRoute(r.Offer, exit) }) {
		return false, nil
	}

	before := m.cfg.Restrictions.closed()[exit.NetworkID]
	m.changeClosed(func(closed map[string][]netip.Prefix) {
		closed[exit.NetworkID] = slices.DeleteFunc(slices.Clone(before), exit.Prefix.Overlaps)
	})

	after := m.cfg.Restrictions.closed()[exit.NetworkID]
	if opened := slices.DeleteFunc(slices.Clone(before), func(p netip.Prefix) bool { return slices.Contains(after, p) }); len(opened) > 0 {
		n, _ := m.network(exit.NetworkID)
		m.cfg.Log.Info("subnets opened to an exit route", "route", network.Route{Prefix: exit.Prefix, Network: n.Name}.String(), "subnets", opened)
	}
	return true, m.cfg.HostAddrs.Refresh()
}

// ClosedSubnets returns the subnets that this host refuses as a gateway of an exit route, although their routes have
// been removed. It does not block.
func (m *Manager) ClosedSubnets(exit network.Route) []netip.Prefix {
	if exit.Prefix.Bits() > 0 {
		return nil
	}
	routes := m.cfg.Registry.Routes()
	return slices.DeleteFunc(slices.Clone(m.cfg.Restrictions.closed()[exit.NetworkID]), func(p netip.Prefix) bool {
		return !exit.Prefix.Overlaps(p) || slices.ContainsFunc(routes, func(r network.Route) bool { return r.Prefix == p })
	})
}
