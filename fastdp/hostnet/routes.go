package hostnet

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// A Route leads from one of the overlay's networks to a subnet behind a gateway. It affects only the host's
// firewall, and never its routing table.
type Route struct {
	// Prefix is the subnet. A prefix of length 0 stands for an exit gateway.
	Prefix netip.Prefix
	// Network identifies the network that uses the route, as in [Attachment.Network]. Members is
	// that network's subnet of the same IP version as Prefix.
	Network, Members netip.Prefix
	// Gateway says that this host forwards for the route. The host needs an address in the network.
	Gateway bool
	// NoMasquerade preserves the source addresses of the network's containers. Inbound lets
	// machines in Prefix open connections to those containers.
	NoMasquerade, Inbound bool
}

// Restrictions limit the traffic that a host forwards between the overlay and other networks. By default,
// connections leave the overlay only from the host's own workloads and for its routes, and enter it only
// for published ports, inbound routes and [Config.AllowDockerBridge].
//
// The host's own workloads are those that it has attached, and [Exposure.Workloads]. The firewall recognizes them
// by [Attachment.Addresses] and the single addresses in [Attachment.AllowAddresses]. A packet from a larger subnet
// in that list, or a router's packet from outside the overlay, must have the workload's MAC address. So must any packet
// of a workload that has neither kind of address.
type Restrictions struct {
	// Lifted makes the host a router: any machine that sends packets via the host reaches the exposed subnets,
	// and the workloads of all hosts reach the host's other networks. The limits of a gateway stay in force
	// while it has routes; see [Exposure.Routes].
	Lifted bool
	// InboundOnly limits Lifted to the connections into the exposed subnets.
	InboundOnly bool
	// NoExit lists, for each network, the subnets to which the host does not forward as that network's exit gateway.
	// The key is [Route.Network].
	NoExit map[netip.Prefix][]netip.Prefix
}

func (r Restrictions) check() error {
	for _, subnets := range r.NoExit {
		for _, p := range subnets {
			if !p.IsValid() || p != p.Masked() {
				return fmt.Errorf("hostnet: invalid subnet %s in Restrictions.NoExit", p)
			}
		}
	}
	return nil
}

// firewallRestrictions converts restrictions for the host's firewall.
func firewallRestrictions(bridge string, r Restrictions) firewall.Restrictions {
	noExit := map[string][]netip.Prefix{}
	for network, subnets := range r.NoExit {
		noExit[hostInterface(bridge, network)] = slices.Clone(subnets)
	}
	return firewall.Restrictions{Lifted: r.Lifted, InboundOnly: r.InboundOnly, NoExit: noExit}
}

// hostInterface returns the name of the host's interface in a network. The default network is zero.
func hostInterface(bridge string, network netip.Prefix) string {
	if !network.IsValid() {
		return bridge
	}
	_, iface := netmac.HostNames(network)
	return iface
}

func checkRoutes(routes []Route) error {
	for _, r := range routes {
		if !r.Prefix.IsValid() || !r.Members.IsValid() || r.Prefix.Addr().Is4() != r.Members.Addr().Is4() {
			return fmt.Errorf("hostnet: invalid route from %s to %s", r.Members, r.Prefix)
		}
	}
	return nil
}

// firewallRoutes converts routes for the host's firewall.
func firewallRoutes(bridge string, routes []Route) (list []firewall.SubnetRoute) {
	for _, r := range routes {
		list = append(list, firewall.SubnetRoute{
			Device: hostInterface(bridge, r.Network), Members: r.Members.Masked(), Prefix: r.Prefix.Masked(),
			Gateway: r.Gateway, NoMasquerade: r.NoMasquerade, Inbound: r.Inbound,
		})
	}
	return list
}
