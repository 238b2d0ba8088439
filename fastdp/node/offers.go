package node

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// This file explains what the host offers to the named networks in which it is not exposed. Package firewall enforces that.

// unexposedMembership returns the host's membership in the named network of a client, unless the host is exposed there.
func (n *Node) unexposedMembership(client netip.Addr) (own workload.Record, ok bool) {
	if n.engines.Networks == nil {
		return own, false
	}
	joined, named := n.engines.Networks.Containing(client)
	if !named {
		return own, false
	}

	own, ok = n.attachments.Get(overlayip.HostNetworkPrefix + joined.ID)
	return own, ok && !own.Exposed
}

// decideForHost returns a denial if a connection leads from a named network to a port of this host that is closed to it.
func (n *Node) decideForHost(c allow.Connection) allow.Decision {
	own, unexposed := n.unexposedMembership(c.Source)
	if !unexposed || isAlwaysOffered(c) {
		return allow.Decision{}
	}

	forHost := n.machine.IsLocal(c.Destination) && !n.machine.IsLocal(c.Source)
	if !forHost || n.rules.OpensHost(c) {
		return allow.Decision{}
	}

	reason := fmt.Sprintf("the host is not exposed in network %s, so it offers only DNS, DHCP and ping there; %s", own.Network, n.howToOpen(own))
	return allow.Decision{Denied: true, Workload: own.ID, Inbound: true, Reason: reason}
}

func isAlwaysOffered(c allow.Connection) bool {
	const dns, dhcp4, dhcp6 = 53, 67, 547
	const icmpv6 = 58

	switch c.Protocol {
	case allow.TCP:
		return c.Port == dns
	case allow.UDP:
		return c.Port == dns || c.Port == dhcp4 || c.Port == dhcp6
	}
	return c.Protocol == allow.ICMP || c.Protocol == icmpv6
}

func (n *Node) howToOpen(own workload.Record) string {
	return fmt.Sprintf("to open its ports to that network, %s %s; to open a port to a workload on the same host, add %s:PORT to that workload's allow-to list",
		n.terms.Of(nodeext.TermExposeNetwork), own.Network, allow.Host)
}

// refusedMembers returns a problem for each network whose members have recently tried a closed port of the host.
func (n *Node) refusedMembers(clients []netip.Addr) (list []problem.Problem) {
	reported := map[string]bool{}
	for _, client := range clients {
		own, unexposed := n.unexposedMembership(client)
		if !unexposed || reported[own.ID] {
			continue
		}
		reported[own.ID] = true

		p := problem.HostNotExposed.New(own.Network, "this host has dropped a connection to itself from %s, because it is not exposed in network %s", client, own.Network)
		p.Remedy = "if the network should not reach the host, do nothing; " + n.howToOpen(own)
		list = append(list, p)
	}
	return list
}
