package nameservice

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

// clientView holds the records that a client may see.
type clientView struct {
	network.Names
	networkIDs string // of the client's networks; the ID of the default network is empty
}

var _ dnsserver.GroupedZone = clientView{}

// CacheGroup lets the members of the same networks share the responses of upstreams, and keeps them from
// seeing in the TTLs which names other networks have looked up. See [dnsserver.Config.View].
func (v clientView) CacheGroup() string { return v.networkIDs }

// view returns the records that a client of the host's server may see, or nil for all records. The host sees all
// records. A workload of this host sees the records and services of its networks, and an exit gateway
// does the same for the workloads that it serves. Any other client sees the records of the default network.
//
// view runs for every query, so it must not list all workloads, networks, services or routes, or ask the kernel.
func (n *Service) view(client netip.Addr) dnsserver.Zone {
	if n.local.Load().isHost(client) {
		return nil
	}
	att, known := n.attachments.OfAddress(client)
	if !known {
		if joined, named := n.networks.Containing(client); named && n.isExitGateway(joined) {
			return clientView{n.networks.View(n.networks.WithServices(n.Table, joined.Subnet, joined.Subnet6), joined.Subnet), joined.ID}
		}
		return n.defaultView
	}
	if att.Network != "" {
		// A member reaches the server only through the host's interface in its network. Without that
		// interface, the query comes from another container that has forged the source address.
		if _, reachable := n.attachments.Get(overlayip.HostNetworkPrefix + att.NetworkID); !reachable {
			return n.defaultView
		}
	}
	if att.TAP { // a guest has no rules that translate virtual addresses
		return clientView{n.networks.View(n.Table, att.NetworkSubnet()), att.NetworkID}
	}
	memberships, addrs, ids := []netip.Prefix{att.NetworkSubnet()}, att.Addresses, att.NetworkID
	if siblings := n.attachments.Siblings(att); len(siblings) > 0 {
		memberships, addrs, ids = combine(append(siblings, att))
	}
	if n.cfg.Machine.NoNFTables != nil { // like a guest, the client cannot translate virtual addresses
		return clientView{n.networks.View(n.Table, memberships...), ids}
	}
	return clientView{n.networks.View(n.networks.WithServices(n.Table, addrs...), memberships...), ids}
}

// combine returns the networks and the addresses of a workload with several interfaces. Their order
// does not depend on the interface through which the query arrived.
func combine(list []workload.Record) (memberships, addrs []netip.Prefix, networkIDs string) {
	slices.SortFunc(list, func(a, b workload.Record) int { return strings.Compare(a.ID, b.ID) })
	var ids []string
	for _, att := range list {
		memberships, addrs, ids = append(memberships, att.NetworkSubnet()), append(addrs, att.Addresses...), append(ids, att.NetworkID)
	}
	slices.Sort(ids)
	return memberships, addrs, strings.Join(slices.Compact(ids), " ")
}

// isExitGateway reports whether this host is an exit gateway of a named network. Its interface in that network
// then keeps other containers from forging the members' addresses.
func (n *Service) isExitGateway(joined network.Network) bool {
	host, member := n.attachments.Get(overlayip.HostNetworkPrefix + joined.ID)
	own := func(g network.Gateway) bool { return slices.Contains(host.Addresses, g.Via) }
	return member && slices.ContainsFunc(n.networks.ExitRoutes(joined.Name, joined.ID), func(r network.Route) bool {
		return slices.ContainsFunc(r.Gateways, own)
	})
}
