package services

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/ipam/network"
)

// Lease returns the DHCP lease of a guest, without the resolver and the domain.
func (s *Clients) Lease(att workload.Record) dhcp.Lease {
	l := dhcp.Lease{Addr: dhcp.FirstIPv4(att.Addresses), MTU: att.MTU, Gateway: att.Gateway}
	l.MAC, _ = net.ParseMAC(att.MAC) // without a MAC address, the guest gets no reply
	l.HostName = dhcp.HostName(att.ID, att.Names)
	if s.routeMode(att) != workload.NoRoutes {
		s.mu.Lock()
		defer s.mu.Unlock()
		l.Routes = guestRoutes(l, s.routes[att.NetworkID], s.lan)
	}
	return l
}

// guestRoutes selects the subnet routes for a lease from the routes of the guest's network. lan lists the host's
// own subnets.
func guestRoutes(l dhcp.Lease, routes []network.Route, lan []netip.Prefix) (list []dhcp.Route) {
	for _, r := range routes {
		// A gateway has a route back only to the subnet of its own address.
		gateway := cmp.Or(r.Via, r.Gateways[0].Via)
		if r.Prefix.Bits() == 0 || !r.Prefix.Addr().Is4() || (gateway.IsValid() && !gateway.Contains(l.Addr.Addr())) {
			continue
		}
		// DHCP cannot express an unreachable route, but packets must not follow a broader route while the gateways
		// are down. They go to a gateway that may return, or else to the DHCP server's address, where the port drops them.
		list = append(list, dhcp.Route{Prefix: r.Prefix, Via: cmp.Or(gateway.Addr(), dhcp.ServerAddr())})
	}
	if !l.Gateway.IsValid() {
		return list
	}
	// As for a container with a default route, a subnet of the host takes precedence unless a route is more specific.
	var local []dhcp.Route
	for _, subnet := range lan {
		if slices.ContainsFunc(list, func(r dhcp.Route) bool { return r.Prefix.Bits() < subnet.Bits() && r.Prefix.Overlaps(subnet) }) {
			local = append(local, dhcp.Route{Prefix: subnet, Via: l.Gateway})
		}
	}
	return append(local, slices.DeleteFunc(list, func(r dhcp.Route) bool { return slices.Contains(lan, r.Prefix) })...)
}
