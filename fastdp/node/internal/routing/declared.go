package routing

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
)

// Declared returns the host's routes for a backup. They have the IDs of their networks instead of the names.
func (m *Manager) Declared() (list []backup.Route) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, r := range m.records {
		route := backup.Route{Prefix: r.Prefix, Network: r.NetworkID, NoMasquerade: r.NoMasquerade, Inbound: r.Inbound}
		for _, p := range m.cfg.Restrictions.closed()[r.NetworkID] {
			if r.Prefix.Bits() == 0 && r.Prefix.Overlaps(p) {
				route.Closed = append(route.Closed, p)
			}
		}
		slices.SortFunc(route.Closed, netip.Prefix.Compare)
		list = append(list, route)
	}
	return list
}
