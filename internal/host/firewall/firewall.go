// Package firewall maintains the rules with which a host accepts, masquerades and restricts the traffic of an
// overlay, and finds the rules of other programs that block that traffic.
package firewall

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/host/tunnelguard"
)

// tablePrefix and the name of the bridge form the name of our own tables.
const tablePrefix = "overweave-"

// Table returns the name of the nftables tables that hold the rules of a [Rules].
func Table(bridge string) string { return tablePrefix + bridge }

// Rules describes the firewall rules for an overlay: they accept the traffic of its bridge and, if the host has addresses on
// the overlay, masquerade traffic between the overlay and other networks.
type Rules struct {
	// Bridge is the name of the bridge, or of a datapath's local port. It need not exist.
	Bridge string
	// Exposed are the subnets in which the host has an address on the bridge. Traffic from other networks is accepted for
	// these subnets only.
	Exposed []netip.Prefix
	// Subnets are further subnets of containers. They cause no rules, but let [Ensure] evaluate the rules of
	// other programs that depend on addresses.
	Subnets []netip.Prefix
	// Masquerade enables masquerading between the exposed subnets and other networks, so that neither side needs a route to the
	// other.
	Masquerade bool
	// Routed are exposed subnets without masquerading.
	Routed []netip.Prefix
	// Local are addresses of containers of this host that see the source address of connections from other networks. Answers come
	// back to this host, which has the default route of its containers.
	Local []netip.Addr
	// Networks are the host's interfaces in named networks. The host accepts the connections that it
	// routes from there.
	Networks []string
	// Routes are the subnet routes of all gateways.
	Routes []SubnetRoute
	// Workloads are the addresses of this host's containers. They matter only on a gateway.
	Workloads []netip.Addr
	// Isolated is a device, usually Docker's bridge, whose containers may neither open connections to
	// the overlay nor reach the ports on which this host talks to its peers. It may be empty.
	Isolated string
	// PeerPort is the TCP and UDP port for peers. The next UDP port, for VXLAN, is isolated too.
	PeerPort uint16
	// IPv6 adds the rules for routed IPv6 traffic. An exposed IPv6 subnet implies it. IPv6 traffic
	// within the bridge is always accepted, because containers may have addresses of their own.
	IPv6 bool
	// Tunnels is the guard of encrypted tunnels. Equal ignores it.
	Tunnels tunnelguard.Rules

	only6 bool // set by family
}

// family returns the part of f that concerns IPv4, or IPv6. The kernel has separate tables for them.
func (f Rules) family(v6 bool) Rules {
	f.IPv6 = f.HasIPv6()
	f.Exposed = slices.DeleteFunc(slices.Clone(f.Exposed), func(p netip.Prefix) bool { return is6(p) != v6 })
	f.Local = slices.DeleteFunc(slices.Clone(f.Local), func(addr netip.Addr) bool { return addr.Is6() != v6 })
	f.Routes = slices.DeleteFunc(slices.Clone(f.Routes), func(r SubnetRoute) bool { return is6(r.Prefix) != v6 })
	f.only6 = v6
	return f
}

// HasIPv6 reports whether f includes rules for routed IPv6 traffic.
func (f Rules) HasIPv6() bool { return f.IPv6 || slices.ContainsFunc(f.Exposed, is6) }

// Equal reports whether f and g have the same fields.
func (f Rules) Equal(g Rules) bool {
	return f.Bridge == g.Bridge && f.Masquerade == g.Masquerade && f.IPv6 == g.IPv6 && f.Isolated == g.Isolated && f.PeerPort == g.PeerPort &&
		slices.Equal(f.Exposed, g.Exposed) && slices.Equal(f.Subnets, g.Subnets) && slices.Equal(f.Routed, g.Routed) && slices.Equal(f.Local, g.Local) && slices.Equal(f.Networks, g.Networks) &&
		slices.Equal(f.Routes, g.Routes) && slices.Equal(f.Workloads, g.Workloads)
}

// isolation returns the rules that isolate a device and restrict a gateway, by the name of their chain. Replies pass, so
// that the overlay can still connect to ports that Docker has published.
func (f Rules) isolation() map[string][]string {
	if f.Isolated == "" {
		return map[string][]string{"subnet-routes": f.gatewayFilter()}
	}
	port := func(protocol string, port uint16) string {
		return fmt.Sprintf("-i %s -p %s --dport %d -j DROP", f.Isolated, protocol, port)
	}
	return map[string][]string{
		"forward": {
			fmt.Sprintf("-i %s -o %s --ctdir REPLY -j RETURN", f.Isolated, f.Bridge),
			fmt.Sprintf("-i %s -o %s -j DROP", f.Isolated, f.Bridge),
		},
		"subnet-routes": f.gatewayFilter(),
		"input":         {port("tcp", f.PeerPort), port("udp", f.PeerPort), port("udp", f.PeerPort+1)},
	}
}

// Result is the result of [Ensure].
type Result struct {
	// Added are the rules that were missing, in the syntax of iptables.
	Added []string
	// Removed is the number of removed rules that were no longer needed.
	Removed int
	// Moved is the number of rules that were moved below the rules of other programs.
	Moved int
	// Obstacles describe rules and settings of the host that may still block the overlay's traffic, and how to change them.
	Obstacles []string
}

// ForwardingDisabled is the obstacle of an exposed host with net.ipv4.ip_forward=0. Unlike the other
// obstacles, it only matters if the host is used as a router.
const ForwardingDisabled = "the host does not forward IP packets, so containers and other networks cannot reach each other: " +
	"`sysctl -w net.ipv4.ip_forward=1` enables forwarding"

// ForwardingDisabled6 is like [ForwardingDisabled] for IPv6.
const ForwardingDisabled6 = "the host does not forward IPv6 packets, so containers and other networks cannot reach each other: " +
	"`sysctl -w net.ipv6.conf.all.forwarding=1` enables forwarding (an uplink that relies on router advertisements then needs accept_ra=2)"

// WeaveNetRules is the result of [RemoveWeaveNetRules].
type WeaveNetRules struct {
	Removed []string // removed chains, each with its table
	Policy  bool     // chains of the policy controller exist, and were not removed

	controller bool // remove these, too
}

// localSetName is the name of the nftables set that holds [Rules.Local].
const localSetName = "local"

var (
	multicast  = netip.MustParsePrefix("224.0.0.0/4")
	multicast6 = netip.MustParsePrefix("ff00::/8")
	linkLocal6 = netip.MustParsePrefix("fe80::/10")
)

// subnets returns the exposed subnets without duplicates.
func (f Rules) subnets() (list []netip.Prefix) {
	for _, p := range f.Exposed {
		list = append(list, p.Masked())
	}
	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list)
}

// forwarding returns the rules for forwarded traffic, in the syntax of iptables. The first rule is for
// traffic within the bridge, which passes the firewall if br_netfilter is enabled.
func (f Rules) forwarding() []string {
	rules := []string{fmt.Sprintf("-i %s -o %s -j ACCEPT", f.Bridge, f.Bridge)}
	if f.only6 && !f.IPv6 {
		return rules
	}
	for _, p := range f.subnets() {
		rules = append(rules, fmt.Sprintf("-o %s -d %s -j ACCEPT", f.Bridge, p))
	}
	for _, iface := range f.Networks {
		rules = append(rules,
			fmt.Sprintf("-i %s -j ACCEPT", iface),
			fmt.Sprintf("-o %s -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", iface))
	}
	rules = append(rules, f.routeForwarding()...)
	return append(rules,
		fmt.Sprintf("-i %s ! -o %s -j ACCEPT", f.Bridge, f.Bridge),
		fmt.Sprintf("-o %s -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT", f.Bridge))
}

// translation returns the ordered rules for masquerading. They exclude multicast and link-local
// traffic, which does not leave the overlay but passes these rules if br_netfilter is loaded.
func (f Rules) translation() (rules []string) {
	if !f.Masquerade {
		return nil
	}
	lookup := "--dset "
	if f.only6 {
		lookup = "--dset6 "
	}
	for _, p := range f.subnets() {
		if slices.ContainsFunc(f.Routed, func(r netip.Prefix) bool { return r.Masked() == p }) {
			continue
		}
		if !is6(p) {
			rules = append(rules, fmt.Sprintf("-s %s -d %s -j RETURN", p, multicast))
		} else if len(rules) == 0 {
			rules = []string{fmt.Sprintf("-d %s -j RETURN", multicast6), fmt.Sprintf("-d %s -j RETURN", linkLocal6), fmt.Sprintf("-s %s -j RETURN", linkLocal6)}
		}
		if rule := lookup + localSetName + " -j RETURN"; len(f.Local) > 0 && !slices.Contains(rules, rule) {
			rules = append(rules, rule)
		}
		rules = append(rules,
			fmt.Sprintf("! -s %s -d %s -j MASQUERADE", p, p),
			fmt.Sprintf("-s %s ! -d %s -j MASQUERADE", p, p))
	}
	return rules
}

func is6(p netip.Prefix) bool { return p.Addr().Is6() }
