package services

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/nsrules"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/ipam/network"
)

// routeMode returns which routes a workload gets.
func (s *Clients) routeMode(att workload.Record) string {
	if att.Routes == "" && s.cfg.NoRoutes {
		return workload.NoRoutes
	}
	return cmp.Or(att.Routes, workload.SubnetRoutes)
}

// routesOf selects the routes for an attachment from the routes of its network.
func (s *Clients) routesOf(att workload.Record, routes []network.Route) (list []nsrules.Route) {
	mode := s.routeMode(att)
	for _, r := range routes {
		if mode == workload.NoRoutes || (r.Prefix.Bits() == 0 && mode != workload.ExitRoutes) {
			continue
		}
		// A gateway has a route back only to the subnet of its own address.
		served := cmp.Or(r.Gateways[0].Via, netip.PrefixFrom(r.Prefix.Addr(), 0))
		if i := slices.IndexFunc(att.Addresses, func(p netip.Prefix) bool { return served.Contains(p.Addr()) }); i >= 0 {
			list = append(list, nsrules.Route{Prefix: r.Prefix, Via: r.Via.Addr(), Source: att.Addresses[i].Addr()})
		}
	}
	if mode == workload.ExitRoutes { // this closes the container's own default routes even if there is no exit gateway
		list = append(list, nsrules.Route{Prefix: netip.PrefixFrom(netip.IPv4Unspecified(), 0)})
	}
	return list
}

// RefreshRoutes brings the clients up to date with the routes of the cluster and of the host. It does not wait for
// the namespaces.
func (s *Clients) RefreshRoutes() { s.refreshRoutes(true) }

// refreshRoutes is like RefreshRoutes, but ignores changes of the host's routes unless checkHost is set.
func (s *Clients) refreshRoutes(checkHost bool) {
	if s.registry == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	routes, lan := s.routes, s.lan
	s.readRoutes(checkHost)
	if slices.Equal(lan, s.lan) && maps.EqualFunc(routes, s.routes, sameRoutes) {
		return
	}
	for _, att := range s.clients {
		if !slices.Equal(lan, s.lan) || !sameRoutes(routes[att.NetworkID], s.routes[att.NetworkID]) {
			s.apply(att.Namespace)
		}
	}
}

// lacksRoutes reports whether the registry has a change of a workload's routes that RefreshRoutes is about to pass on.
func (s *Clients) lacksRoutes(att workload.Record) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !sameRoutes(s.routes[att.NetworkID], s.registry.RoutesIn(att.Network, att.NetworkID))
}

// sameRoutes compares the fields that routesOf uses.
func sameRoutes(x, y []network.Route) bool {
	return slices.EqualFunc(x, y, func(a, b network.Route) bool {
		return a.Prefix == b.Prefix && a.Via == b.Via && a.Gateways[0].Via == b.Gateways[0].Via
	})
}

// readRoutes sets s.routes, and s.lan if that may be outdated. The caller must hold s.mu.
func (s *Clients) readRoutes(checkHost bool) {
	unwatched := len(s.routes) == 0 // nothing watches the host's routes while the cluster has no routes
	s.routes = map[string][]network.Route{}
	for _, r := range s.registry.Routes() {
		s.routes[r.NetworkID] = append(s.routes[r.NetworkID], r)
	}
	if checkHost || unwatched && len(s.routes) > 0 {
		s.lan = s.readLAN()
	}
}

// readLAN returns the subnets to which the host forwards without a gateway. The caller must hold s.mu.
func (s *Clients) readLAN() (lan []netip.Prefix) {
	host, err := s.cfg.HostRouting()
	if err != nil {
		return s.lan // the next RefreshRoutes tries again
	}
	for _, r := range host.Routes {
		forwards := (host.Forwarding && r.Prefix.Addr().Is4()) || (host.Forwarding6 && r.Prefix.Addr().Is6())
		if !r.OnLink || !r.Usable || !forwards || slices.Contains(lan, r.Prefix) {
			continue
		}
		// The route may be in a table that the kernel does not consult, or a VPN's route may override it.
		selected, err := host.RoutesTo(device.Ingress{}, r.Prefix)
		if err != nil {
			return s.lan
		}
		if slices.ContainsFunc(selected, func(other device.HostRoute) bool { return other.OnLink && other.Prefix == r.Prefix }) {
			lan = append(lan, r.Prefix)
		}
	}
	return lan
}

// A RouteConflict is a route that a workload does not use, or uses only in part.
type RouteConflict struct {
	nsrules.Conflict
	Workload string // the ID
}

// RouteConflicts returns the conflicts of all workloads, sorted by workload.
func (s *Clients) RouteConflicts() (list []RouteConflict) {
	for _, st := range s.rules.Status() {
		id, found := s.firstClient(st.Namespace.Identity)
		if !found {
			continue
		}
		for _, c := range st.Conflicts {
			list = append(list, RouteConflict{c, id})
		}
	}

	slices.SortFunc(list, func(a, b RouteConflict) int {
		return cmp.Or(cmp.Compare(a.Workload, b.Workload), cmp.Compare(a.Text, b.Text))
	})
	return list
}

// firstClient returns the lowest ID among the clients in a namespace.
func (s *Clients) firstClient(ns namespace.Identity) (id string, found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, id := range s.byNamespace[ns] {
		if s.cfg.Machine.Resides(s.clients[id]) {
			return id, true
		}
	}
	return "", false
}
