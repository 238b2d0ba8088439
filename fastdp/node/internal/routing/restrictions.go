package routing

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/ipam/network"
)

// maxNoExit bounds restrictions.NoExit, which other peers can extend. The firewall excludes the subnets of
// existing routes in any case.
const maxNoExit = 1024

// restrictions is the stored form of hostnet.Restrictions. It accumulates the restrictions of all routes that the
// host has had, so that the end of a route opens nothing, whatever the cause. It is not modified in place.
type restrictions struct {
	Outbound bool           `json:"outbound,omitempty"`
	Inbound  bool           `json:"inbound,omitempty"`
	NoExit   []netip.Prefix `json:"noExit,omitempty"`
}

// loadRestrictions loads the restrictions. A host that has left the overlay's networks starts afresh.
func (m *Manager) loadRestrictions() error {
	var stored restrictions
	if _, err := m.cfg.Store.Lookup(store.KeyRestrictions, &stored); err != nil {
		return err
	}
	m.restrictions.Store(&stored)
	if len(m.cfg.HostAddrs.Addresses())+len(m.cfg.Attachments.HostInterfaces()) == 0 {
		return m.restrictFrom(restrictions{})
	}
	return nil
}

// restrict adds the restrictions of the present routes. The caller holds mu.
func (m *Manager) restrict() error { return m.restrictFrom(*m.restrictions.Load()) }

// restrictFrom replaces the restrictions with next and the restrictions of the present routes. The caller holds mu.
func (m *Manager) restrictFrom(next restrictions) error {
	var exits []record
	for _, r := range m.records {
		next.Outbound, next.Inbound = true, next.Inbound || r.NetworkID == ""
		if r.Prefix.Bits() == 0 {
			exits = append(exits, r)
		}
	}
	if next.NoExit = slices.Clip(next.NoExit); len(exits) == 0 {
		next.NoExit = nil
	}
	for _, route := range m.cfg.Registry.Routes() {
		excluded := route.Prefix.Bits() > 0 && slices.ContainsFunc(exits, func(exit record) bool {
			return exit.NetworkID != route.NetworkID && exit.Prefix.Overlaps(route.Prefix)
		})
		if excluded && len(next.NoExit) < maxNoExit && !slices.Contains(next.NoExit, route.Prefix) {
			next.NoExit = append(next.NoExit, route.Prefix)
		}
	}
	old := m.restrictions.Load()
	if old.Outbound == next.Outbound && old.Inbound == next.Inbound && slices.Equal(old.NoExit, next.NoExit) {
		return nil
	}
	if err := m.cfg.Store.Set(store.KeyRestrictions, next); err != nil {
		return err
	}
	m.restrictions.Store(&next)
	return nil
}

// reopenExit lets the exit routes lead to the subnets of removed routes. The caller holds mu.
func (m *Manager) reopenExit() error {
	next := *m.restrictions.Load()
	next.NoExit = nil
	return m.restrictFrom(next)
}

// LiftRestrictions ends the restrictions that remain from removed routes, except for [Manager.ClosedSubnets].
func (m *Manager) LiftRestrictions() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.restrictFrom(restrictions{NoExit: m.restrictions.Load().NoExit}); err != nil {
		return err
	}
	return m.cfg.HostAddrs.Refresh()
}

// Restricted reports whether the host is or was a gateway, so that its firewall has to know its workloads. It does
// not block.
func (m *Manager) Restricted() bool { return m.restrictions.Load().Outbound }

// ClosedSubnets returns the subnets that this exit gateway refuses although their routes have been removed. It does
// not block.
func (m *Manager) ClosedSubnets() []netip.Prefix {
	routes := m.cfg.Registry.Routes()
	return slices.DeleteFunc(slices.Clone(m.restrictions.Load().NoExit), func(p netip.Prefix) bool {
		return slices.ContainsFunc(routes, func(r network.Route) bool { return r.Prefix == p })
	})
}
