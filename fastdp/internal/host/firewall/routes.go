package firewall

import (
	"cmp"
	"fmt"
	"maps"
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

// Restrictions has the fields of hostnet.Restrictions, which documents them.
type Restrictions struct {
	Lifted, InboundOnly bool
	NoExit              map[string][]netip.Prefix // by SubnetRoute.Device
}

func (r Restrictions) equal(other Restrictions) bool {
	return r.Lifted == other.Lifted && r.InboundOnly == other.InboundOnly && maps.EqualFunc(r.NoExit, other.NoExit, slices.Equal)
}

func (f Rules) isGateway() bool {
	return slices.ContainsFunc(f.Routes, func(r SubnetRoute) bool { return r.Gateway })
}

func (f Rules) isDefaultNetworkGateway() bool {
	return slices.ContainsFunc(f.Routes, func(r SubnetRoute) bool { return r.Gateway && r.Device == f.Bridge })
}

// awaitsRequest reports whether the host refuses a direction because nobody has asked it to route. The filter
// turns on connection tracking, so a host does without it while it has no address on the overlay.
func (f Rules) awaitsRequest() bool {
	routesBothWays := f.Restrictions.Lifted && !f.Restrictions.InboundOnly
	return !routesBothWays && len(f.Exposed)+len(f.Networks) > 0
}

// admitsAnyone reports whether the host routes from any machine into the default network.
func (f Rules) admitsAnyone() bool {
	return f.Restrictions.Lifted && len(f.Exposed) > 0 && !f.isDefaultNetworkGateway()
}

// restricted reports whether the host needs the filter of a gateway.
func (f Rules) restricted() bool { return f.awaitsRequest() || f.isGateway() }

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

// outbound returns a rule for the packets from the members to the subnet.
func (r SubnetRoute) outbound(in, out link, v verdict) rule {
	to := inside(r.Prefix)
	if r.Prefix.Bits() == 0 {
		to = outside(r.Members)
	}
	return rule{in: in, out: out, from: inside(r.Members), to: to, verdict: v}
}

// routeTranslation returns the rules that precede the host's own masquerading. That masquerading
// must not apply to the packets between a container and a gateway, even if the kernel is too old to
// recognize them as bridged.
func (f Rules) routeTranslation() (rules []rule) {
	masquerades := f.Masquerade && len(f.Exposed) > 0
	for _, r := range f.sortedRoutes() {
		if masquerades || r.Gateway {
			rules = append(rules, r.outbound(link{}, named(f.Bridge), goBack))
		}
		if masquerades && r.Inbound {
			rules = append(rules, rule{from: inside(r.Prefix), to: inside(r.Members), verdict: goBack})
		}
		if r.Gateway && r.NoMasquerade {
			rules = append(rules, r.outbound(link{}, link{}, goBack))
		} else if r.Gateway {
			rules = append(rules, r.outbound(link{}, notNamed(r.Device), masquerade))
		}
	}
	return rules
}

// routeForwarding returns the rules that accept inbound connections to named networks in the FORWARD chain.
func (f Rules) routeForwarding() (rules []rule) {
	for _, r := range f.Routes {
		if r.Gateway && r.Inbound && r.Device != f.Bridge {
			rules = append(rules, rule{out: named(r.Device), from: inside(r.Prefix)})
		}
	}
	return rules
}

// gatewayTable returns the rules, for both IP versions, with which a restricted host forwards only what its routes
// permit. The host's own workloads may use the host as their default gateway, and are exempt. The rules in first
// judge all routed packets before that.
func (f Rules) gatewayTable(first ...rule) table {
	routes := f.sortedRoutes()
	workloads := f.workloads.sets()
	bridge := named(f.Bridge)

	// With br_netfilter, every frame on the bridge passes this chain, and pays only for the first rule.
	rules := slices.Concat(
		[]rule{{in: bridge, out: bridge, verdict: goBack}},
		first,
		[]rule{{state: reply, verdict: goBack}, {state: published, verdict: goBack}},
	)
	for _, r := range routes {
		// If the subnet has opened a connection while the rules were missing, the container must not revive it.
		if f.lapsed && r.Gateway && r.NoMasquerade && !r.Inbound {
			resumed := r.outbound(named(r.Device), link{}, reset)
			resumed.protocol, resumed.state = tcp, resumedByServer
			rules = append(rules, resumed)
		}
	}

	// Each network has its own chain, so that other packets need only one test for it.
	devices, subnets := []string{f.Bridge}, [][]netip.Prefix{f.subnets()}
	for _, n := range f.Networks {
		devices = append(devices, n.Interface)
		subnets = append(subnets, n.subnets())
	}
	var chains []chain
	for i, device := range devices {
		name, routed := fmt.Sprint("leaving-", i), fmt.Sprint("from-routers-", i)
		chains = append(chains,
			chain{routed, noHook, fromRouters(workloads, subnets[i])},
			chain{name, noHook, append(fromWorkloads(device, workloads, routed), f.leaving(device, routes)...)},
		)
		rules = append(rules, rule{in: named(device), verdict: goTo, chain: name})
	}

	rules = append(rules, f.entering(routes)...)
	return table{chains: append(chains, chain{"subnet-routes", forwardHook, rules}), workloads: workloads, records: f.awaitsRequest()}
}

// entering returns the rules for the connections from other networks to the default network. Named networks admit
// no connections anyway.
func (f Rules) entering(routes []SubnetRoute) (rules []rule) {
	bridge := named(f.Bridge)
	for _, r := range routes {
		if r.Gateway && r.Device == f.Bridge && r.Inbound {
			rules = append(rules, rule{out: bridge, from: inside(r.Prefix), verdict: goBack})
		}
	}
	if f.Admitted != "" {
		rules = append(rules, rule{in: named(f.Admitted), out: bridge, verdict: goBack})
	}
	rules = append(rules, rule{out: bridge, state: related, verdict: goBack})

	if f.isDefaultNetworkGateway() {
		return append(rules, rule{out: bridge, verdict: drop})
	}
	if f.Restrictions.Lifted || !f.awaitsRequest() {
		return nil
	}

	// The host routes other subnets via the bridge only if its administrator has added a route.
	for _, p := range f.subnets() {
		rules = append(rules, rule{out: bridge, to: inside(p), verdict: record}, rule{out: bridge, to: inside(p), verdict: drop})
	}
	return rules
}

// fromWorkloads returns the rules that admit the host's own workloads. routed is the chain with [fromRouters].
func fromWorkloads(device string, workloads []workloadSet, routed string) (rules []rule) {
	for _, set := range workloads {
		switch {
		case set.sourceKind == routerMACs:
			rules = append(rules, rule{in: named(device), fromWorkload: set, verdict: jump, chain: routed})
		case !set.isSubnet():
			rules = append(rules, rule{in: named(device), fromWorkload: set, verdict: goBack})
		}
	}
	return rules
}

// fromRouters returns the rules for the packets with a [Workload.MAC]. They accept the declared subnets, and
// any source outside the subnets of the overlay.
func fromRouters(workloads []workloadSet, overlay []netip.Prefix) (rules []rule) {
	for _, set := range workloads {
		if set.isSubnet() {
			rules = append(rules, rule{fromWorkload: set, verdict: accept})
		}
	}
	for _, p := range overlay {
		rules = append(rules, rule{from: inside(p), verdict: goBack})
	}
	return append(rules, rule{verdict: accept})
}

// leaving returns the rules for the other connections that come from the network behind a device.
func (f Rules) leaving(device string, routes []SubnetRoute) (rules []rule) {
	in := named(device)
	if !f.isGateway() {
		return append(rules, f.refusals(device)...)
	}

	// After masquerading, other hosts would take such a packet for a tunnel packet from this host.
	rules = append(rules, rule{in: in, protocol: udp, port: f.PeerPort, verdict: reject}, rule{in: in, protocol: udp, port: f.PeerPort + 1, verdict: reject})
	var exits []SubnetRoute
	for _, r := range routes {
		switch {
		case r.Device != device:
		case r.Prefix.Bits() > 0 && r.Gateway:
			rules = append(rules, r.outbound(in, link{}, goBack))
		case r.Prefix.Bits() > 0:
			rules = append(rules, r.outbound(in, link{}, reject))
		case r.Gateway:
			exits = append(exits, r)
		}
	}
	// An exit gateway leads neither to the subnets of other networks' routes, nor to a cloud's metadata service.
	for _, exit := range exits {
		for _, r := range slices.Concat(routes, metadataServices) {
			if r.Device != device && r.Prefix.Bits() > 0 && r.Prefix.Overlaps(exit.Prefix) {
				rules = append(rules, rule{in: in, to: inside(r.Prefix), verdict: reject})
			}
		}
		for _, p := range f.Restrictions.NoExit[device] {
			if r := (rule{in: in, to: inside(p), verdict: reject}); p.Overlaps(exit.Prefix) && !slices.Contains(rules, r) {
				rules = append(rules, r)
			}
		}
		rules = append(rules, exit.outbound(in, link{}, goBack))
	}
	return append(rules, rule{in: in, verdict: reject})
}

// refusals returns the rules with which a host without routes refuses the workloads of other hosts.
func (f Rules) refusals(device string) (rules []rule) {
	in := named(device)
	if device != f.Bridge || !f.SharedBridge {
		return []rule{{in: in, verdict: record}, {in: in, verdict: reject}}
	}

	for _, p := range f.subnets() {
		rules = append(rules, rule{in: in, from: inside(p), verdict: record}, rule{in: in, from: inside(p), verdict: reject})
	}
	return rules
}
