package routing

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/ipam/network"
)

// Firewall returns the routes and closed subnets for the host's firewall. The result does not depend on which gateway
// is active, so a standby is ready at all times, and a failover changes no rules.
func (m *Manager) Firewall() (list []hostnet.Route, _ hostnet.Restrictions) {
	for _, route := range m.cfg.Registry.Routes() {
		n, exists := m.network(route.NetworkID)
		gateways := slices.DeleteFunc(slices.Clone(route.Gateways), func(g network.Gateway) bool { return !g.Via.IsValid() })
		if !exists || len(gateways) == 0 {
			continue
		}
		r := hostnet.Route{Prefix: route.Prefix, Network: n.Subnet, Members: gateways[0].Via.Masked()}
		r.Inbound = slices.ContainsFunc(gateways, func(g network.Gateway) bool { return g.Inbound })
		for _, g := range gateways {
			if g.Peer == m.cfg.Self {
				r.Gateway, r.Members, r.NoMasquerade, r.Inbound = true, g.Via.Masked(), g.NoMasquerade, g.Inbound
			}
		}
		list = append(list, r)
	}
	return list, m.firewallRestrictions()
}

func (m *Manager) firewallRestrictions() hostnet.Restrictions {
	var r hostnet.Restrictions
	for id, subnets := range m.cfg.Restrictions.closed() {
		if n, exists := m.network(id); exists {
			if r.NoExit == nil {
				r.NoExit = map[netip.Prefix][]netip.Prefix{}
			}
			r.NoExit[n.Subnet] = subnets
		}
	}
	return r
}
