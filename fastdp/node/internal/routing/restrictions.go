package routing

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/ipam/network"
)

// maxClosed bounds the closed subnets of one network, which other peers can extend. The firewall excludes the
// subnets of existing routes in any case.
const maxClosed = 1024

// restrictions is the stored form of hostnet.Restrictions. It accumulates the restrictions of all routes that the
// host has had, so that the end of a route opens nothing, whatever the cause. It is not modified in place.
type restrictions struct {
	Outbound bool `json:"outbound,omitempty"`
	Inbound  bool `json:"inbound,omitempty"`
	// Closed lists, by network ID, the subnets that the network's exit routes must not lead to. A subnet belongs
	// to the exit route of its own IP version. It outlasts that route, so removing the route and adding it again
	// opens nothing.
	Closed map[string][]netip.Prefix `json:"closed,omitempty"`
}

// loadRestrictions loads the restrictions. A host that has left the overlay's networks starts afresh.
func (m *Manager) loadRestrictions() error {
	var stored restrictions
	if _, err := m.cfg.Store.Lookup(store.KeyRestrictions, &stored); err != nil {
		return err
	}
	m.restrictions.Store(&stored)
	if len(m.cfg.HostAddrs.Addresses())+len(m.cfg.Attachments.HostInterfaces()) == 0 {
		m.restrictFrom(restrictions{})
	}
	return nil
}

// restrict adds the restrictions of the present routes. The caller holds mu.
func (m *Manager) restrict() { m.restrictFrom(*m.restrictions.Load()) }

// restrictFrom replaces the restrictions with next and the restrictions of the present routes. The caller holds mu.
func (m *Manager) restrictFrom(next restrictions) {
	next.Closed = maps.Collect(maps.All(next.Closed)) // a copy that is never nil
	maps.DeleteFunc(next.Closed, func(id string, subnets []netip.Prefix) bool {
		return m.isRemoved(id) || len(subnets) == 0
	})
	routes := m.cfg.Registry.Routes()
	for _, r := range m.records {
		next.Outbound, next.Inbound = true, next.Inbound || r.NetworkID == ""
		if r.Prefix.Bits() > 0 {
			continue
		}
		for _, route := range routes {
			closed := next.Closed[r.NetworkID]
			excluded := route.Prefix.Bits() > 0 && route.NetworkID != r.NetworkID && r.Prefix.Overlaps(route.Prefix)
			if excluded && len(closed) < maxClosed && !slices.Contains(closed, route.Prefix) {
				next.Closed[r.NetworkID] = append(slices.Clip(closed), route.Prefix)
			}
		}
	}
	old := m.restrictions.Load()
	if old.Outbound == next.Outbound && old.Inbound == next.Inbound && maps.EqualFunc(old.Closed, next.Closed, slices.Equal) {
		return
	}
	m.restrictions.Store(&next)
	m.cfg.Store.SetLater(store.KeyRestrictions, next)
}

// UnrestrictHost lifts the restrictions that remain from the host's removed routes, except for the subnets that are
// closed to exit routes.
func (m *Manager) UnrestrictHost() error { return errors.Join(m.unrestrictHost(), m.cfg.Store.Flush()) }

func (m *Manager) unrestrictHost() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.restrictions.Load()
	m.restrictFrom(restrictions{Closed: old.Closed})
	if now := m.restrictions.Load(); now != old {
		m.cfg.Log.Info("gateway restrictions lifted", "outbound", old.Outbound && !now.Outbound, "inbound", old.Inbound && !now.Inbound)
	}
	return m.cfg.HostAddrs.Refresh()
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
	next := *m.restrictions.Load()
	before := next.Closed[exit.NetworkID]
	next.Closed = maps.Collect(maps.All(next.Closed))
	next.Closed[exit.NetworkID] = slices.DeleteFunc(slices.Clone(before), exit.Prefix.Overlaps)
	m.restrictFrom(next) // closes the subnets of existing routes again
	after := m.restrictions.Load().Closed[exit.NetworkID]
	if opened := slices.DeleteFunc(slices.Clone(before), func(p netip.Prefix) bool { return slices.Contains(after, p) }); len(opened) > 0 {
		n, _ := m.network(exit.NetworkID)
		m.cfg.Log.Info("subnets opened to an exit route", "route", network.Route{Prefix: exit.Prefix, Network: n.Name}.String(), "subnets", opened)
	}
	return true, m.cfg.HostAddrs.Refresh()
}

// Restricted reports whether the host is or was a gateway, so that its firewall has to know its workloads. It does
// not block.
func (m *Manager) Restricted() bool { return m.restrictions.Load().Outbound }

// ClosedSubnets returns the subnets that this host refuses as a gateway of an exit route, although their routes have
// been removed. It does not block.
func (m *Manager) ClosedSubnets(exit network.Route) []netip.Prefix {
	if exit.Prefix.Bits() > 0 {
		return nil
	}
	routes := m.cfg.Registry.Routes()
	return slices.DeleteFunc(slices.Clone(m.restrictions.Load().Closed[exit.NetworkID]), func(p netip.Prefix) bool {
		return !exit.Prefix.Overlaps(p) || slices.ContainsFunc(routes, func(r network.Route) bool { return r.Prefix == p })
	})
}
