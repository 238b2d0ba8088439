package nameservice

import (
	"cmp"
	"net/netip"

	"github.com/overweave/overweave/fastdp/node/problem"
)

// These names stand for the clients outside the named networks. The parentheses keep them from colliding
// with the name of a network.
const (
	DefaultNetwork = "(default)"
	hostNetwork    = "(this host)"
	otherClients   = "(outside the overlay)"
)

// tenant implements dnsserver.Config.Tenant. Like view, it runs for many queries and must be cheap.
func (n *Service) tenant(client netip.Addr) (network, workload string) {
	if n.local.Load().isHost(client) {
		return hostNetwork, "a program on the host"
	}
	if att, known := n.attachments.OfAddress(client); known {
		att = n.attachments.FirstSibling(att)
		return cmp.Or(att.Network, DefaultNetwork), att.ID
	}
	joined, named := n.networks.Containing(client)
	switch {
	case named && n.isExitGateway(joined): // the client is a workload of another host
		return joined.Name, client.String()
	case named: // a workload must not gain further shares by giving itself further addresses
		return joined.Name, "a client with an unassigned address"
	case n.cfg.Range.Contains(client) || n.pools.Range6().Contains(client):
		return DefaultNetwork, client.String()
	}
	return otherClients, client.String()
}

// overloads returns a problem for each network that has recently exceeded its share of the server.
func (n *Service) overloads() (list []problem.Problem) {
	if n.Server == nil {
		return nil
	}
	reported := map[string]bool{}
	for _, o := range n.Server.Overloads() {
		if reported[o.Network] {
			continue
		}
		reported[o.Network] = true
		list = append(list, problem.DNSOverloaded.New(o.Network,
			"the DNS server limits network %s, which has too many %s; most come from %s", o.Network, o.Resource, o.Workload))
	}
	return list
}
