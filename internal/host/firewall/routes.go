package firewall

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// SubnetRoute is a route from one of the overlay's networks to a subnet behind a gateway.
type SubnetRoute struct {
	Device  string       // the host's interface in that network, which need not exist
	Members netip.Prefix // the subnet of that network
	Prefix  netip.Prefix
	// Gateway says that this host forwards for the route.
	Gateway, NoMasquerade, Inbound bool
}

// The names of the nftables sets that hold [Rules.Workloads].
const workloadSet, workloadSet6 = "workloads", "workloads6"

// metadataServices are the addresses at which clouds give a host its credentials: IPv4's link-local range, and
// the IPv6 addresses of Amazon EC2 and Google Compute Engine.
var metadataServices = []SubnetRoute{
	{Prefix: netip.MustParsePrefix("169.254.0.0/16")},
	{Prefix: netip.MustParsePrefix("fd00:ec2::254/128")},
	{Prefix: netip.MustParsePrefix("fd20:ce::254/128")},
}

// sortedRoutes returns each network's routes with the most specific first. The default network comes last,
// because its subnet contains the subnets of named networks, so its NAT rules match their members too.
func (f Rules) sortedRoutes() []SubnetRoute {
	return slices.SortedStableFunc(slices.Values(f.Routes), func(a, b SubnetRoute) int {
		switch {
		case a.Device != f.Bridge && b.Device == f.Bridge:
			return -1
		case a.Device == f.Bridge && b.Device != f.Bridge:
			return 1
		}
		return cmp.Or(b.Prefix.Bits()-a.Prefix.Bits(), b.Members.Bits()-a.Members.Bits())
	})
}

// outbound matches the packets from the members to the subnet.
func (r SubnetRoute) outbound() string {
	if r.Prefix.Bits() == 0 {
		return fmt.Sprintf("-s %s ! -d %s", r.Members, r.Members)
	}
	return fmt.Sprintf("-s %s -d %s", r.Members, r.Prefix)
}

// routeTranslation returns the rules that precede the host's own masquerading. With br_netfilter, that masquerading
// would also apply to the packets that the host only bridges between a container and a gateway.
func (f Rules) routeTranslation() (rules []string) {
	masquerades := f.Masquerade && len(f.Exposed) > 0
	for _, r := range f.sortedRoutes() {
		if masquerades || r.Gateway {
			rules = append(rules, fmt.Sprintf("-o %s %s -j RETURN", f.Bridge, r.outbound()))
		}
		if masquerades && r.Inbound {
			rules = append(rules, fmt.Sprintf("-s %s -d %s -j RETURN", r.Prefix, r.Members))
		}
		if r.Gateway && r.NoMasquerade {
			rules = append(rules, r.outbound()+" -j RETURN")
		} else if r.Gateway {
			rules = append(rules, fmt.Sprintf("! -o %s %s -j MASQUERADE", r.Device, r.outbound()))
		}
	}
	return rules
}

// routeForwarding returns the rules that accept inbound connections to named networks in the FORWARD chain.
func (f Rules) routeForwarding() (rules []string) {
	for _, r := range f.Routes {
		if r.Gateway && r.Inbound && r.Device != f.Bridge {
			rules = append(rules, fmt.Sprintf("-o %s -s %s -j ACCEPT", r.Device, r.Prefix))
		}
	}
	return rules
}

// gatewayFilter returns the rules, for both IP versions, with which a gateway forwards only what its routes permit.
// It is empty on other hosts. The host's own workloads may use the host as their default gateway, and are exempt.
func (f Rules) gatewayFilter() (rules []string) {
	routes := f.sortedRoutes()
	if !slices.ContainsFunc(routes, func(r SubnetRoute) bool { return r.Gateway }) {
		return nil
	}
	add := func(format string, args ...any) { rules = append(rules, fmt.Sprintf(format, args...)) }
	version := func(p netip.Prefix) string { return map[bool]string{false: "--ip 4", true: "--ip 6"}[is6(p)] }
	verdict := map[bool]string{false: "REJECT", true: "RETURN"}
	add("-i %s -o %s -j RETURN", f.Bridge, f.Bridge)
	add("--ctdir REPLY -j RETURN")
	add("--ctstatus DNAT -j RETURN") // published ports
	for _, device := range append([]string{f.Bridge}, f.Networks...) {
		add("-i %s --ip 4 --sset %s -j RETURN", device, workloadSet)
		add("-i %s --ip 6 --sset6 %s -j RETURN", device, workloadSet6)
		// After masquerading, other hosts would take such a packet for a tunnel packet from this host.
		add("-i %s -p udp --dport %d -j REJECT", device, f.PeerPort)
		add("-i %s -p udp --dport %d -j REJECT", device, f.PeerPort+1)
		var exits []SubnetRoute
		for _, r := range routes {
			if r.Device == device && r.Prefix.Bits() > 0 {
				add("-i %s %s %s -j %s", device, version(r.Prefix), r.outbound(), verdict[r.Gateway])
			} else if r.Device == device && r.Gateway {
				exits = append(exits, r)
			}
		}
		// An exit gateway leads neither to the subnets of other networks' routes, nor to a cloud's metadata service.
		for _, exit := range exits {
			for _, r := range slices.Concat(routes, metadataServices) {
				if r.Device != device && r.Prefix.Bits() > 0 && r.Prefix.Overlaps(exit.Prefix) {
					add("-i %s %s -d %s -j REJECT", device, version(r.Prefix), r.Prefix)
				}
			}
			add("-i %s %s %s -j RETURN", device, version(exit.Prefix), exit.outbound())
		}
		add("-i %s -j REJECT", device)
	}
	// Named networks admit no connections anyway, but an exposed host routes into the default network.
	for _, r := range routes {
		if r.Gateway && r.Device == f.Bridge && r.Inbound {
			add("-o %s %s -s %s -j RETURN", f.Bridge, version(r.Prefix), r.Prefix)
		}
	}
	if slices.ContainsFunc(routes, func(r SubnetRoute) bool { return r.Gateway && r.Device == f.Bridge }) {
		add("-o %s --ct ESTABLISHED -j RETURN", f.Bridge)
		add("-o %s -j DROP", f.Bridge)
	}
	return rules
}
