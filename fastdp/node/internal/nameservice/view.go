package nameservice

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

// view returns the records that a client of the host's server may see, or nil for all records. The host sees all
// records. A workload of this host sees the records and services of its networks, and an exit gateway
// does the same for the workloads that it serves. Any other client sees the records of the default network.
func (n *Service) view(client netip.Addr) dnsserver.Zone {
	if len(n.networks.List())+len(n.networks.Services()) == 0 || n.local.isHost(client) {
		return nil
	}
	att, known := n.attachments.OfAddress(client)
	if joined, named := n.networks.Containing(client); !known && named && n.isExitGateway(joined.ID) {
		return n.networks.View(n.networks.WithServices(n.Table, joined.Subnet, joined.Subnet6), joined.Subnet)
	}
	// A member reaches the server only through the host's interface in its network. Without that
	// interface, the query comes from another container that has forged the source address.
	if _, reachable := n.attachments.Get(overlayip.HostNetworkPrefix + att.NetworkID); !known || att.Network != "" && !reachable {
		return n.networks.View(n.Table, netip.Prefix{})
	}
	if att.TAP { // a guest has no rules that translate virtual addresses
		return n.networks.View(n.Table, att.NetworkSubnet())
	}
	// The order of the networks must not depend on the interface through which the query arrived.
	list := append(n.attachments.Siblings(att), att)
	slices.SortFunc(list, func(a, b store.Attachment) int { return strings.Compare(a.ID, b.ID) })
	var memberships, addrs []netip.Prefix
	for _, att := range list {
		memberships, addrs = append(memberships, att.NetworkSubnet()), append(addrs, att.Addresses...)
	}
	return n.networks.View(n.networks.WithServices(n.Table, addrs...), memberships...)
}

// isExitGateway reports whether this host is an exit gateway of a named network. Its interface in that network
// then keeps other containers from forging the members' addresses.
func (n *Service) isExitGateway(networkID string) bool {
	host, member := n.attachments.Get(overlayip.HostNetworkPrefix + networkID)
	own := func(g network.Gateway) bool { return slices.Contains(host.Addresses, g.Via) }
	return member && slices.ContainsFunc(n.networks.Routes(), func(r network.Route) bool {
		return r.Prefix.Bits() == 0 && slices.ContainsFunc(r.Gateways, own)
	})
}
