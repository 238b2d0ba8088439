package hostnet

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/internal/host/firewall"
	"github.com/overweave/overweave/internal/link/netmac"
)

// A Route leads from one of the overlay's networks to a subnet behind a gateway. It affects only the host's
// firewall, and never its routing table.
type Route struct {
	// Prefix is the subnet. A prefix of length 0 stands for an exit gateway.
	Prefix netip.Prefix
	// Network is as in [Attachment], and Members is that network's subnet of the same IP version as Prefix.
	Network, Members netip.Prefix
	// Gateway says that this host forwards for the route. The host needs an address in the network.
	Gateway bool
	// NoMasquerade preserves the members' addresses, and Inbound lets the subnet open connections to members.
	NoMasquerade, Inbound bool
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
		iface := bridge
		if r.Network.IsValid() {
			_, iface = netmac.HostNames(r.Network)
		}
		list = append(list, firewall.SubnetRoute{
			Device: iface, Members: r.Members.Masked(), Prefix: r.Prefix.Masked(), Gateway: r.Gateway, NoMasquerade: r.NoMasquerade, Inbound: r.Inbound,
		})
	}
	return list
}
