package docker

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	dockernetwork "github.com/moby/moby/api/types/network"

	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
)

// ticketsKey stores the network of each ticket; see [plugin.Networks]. Docker's list of networks has the same facts, but
// Docker answers no requests while it restarts containers after its own start.
const ticketsKey = "docker/tickets"

// RequiresSelection implements [plugin.Networks].
func (n *network) RequiresSelection() bool { return !n.implicitDefault }

// Bind implements [plugin.Networks].
func (n *network) Bind(ticket netip.Addr, name string) error {
	if other, taken := n.tickets.get(ticket.String()); taken && other != name {
		return fmt.Errorf("the random gateway %s belongs to another Docker network; try again", ticket)
	}
	return n.tickets.set(ticket.String(), name)
}

// Unbind implements [plugin.Networks].
func (n *network) Unbind(ticket netip.Addr) error { return n.tickets.delete(ticket.String()) }

// Bound implements [plugin.Networks]. If the daemon has lost its state, it asks Docker.
func (n *network) Bound(ctx context.Context, ticket netip.Addr) (string, error) {
	if name, known := n.tickets.get(ticket.String()); known {
		return name, nil
	}

	ctx, cancel := context.WithTimeout(ctx, n.patience())
	defer cancel()
	list, err := n.watcher.ListNetworks(ctx)
	if err != nil {
		return "", n.postponed("to which network the container belongs", err)
	}

	name, known := ticketsIn(list)[ticket.String()]
	if !known {
		return "", fmt.Errorf("no network of the driver %s has the gateway %s; with another driver, the IPAM driver needs --subnet", plugin.Name, ticket)
	}
	return name, nil
}

// ticketsIn returns the networks of the tickets that Docker lists.
func ticketsIn(list []dockernetwork.Summary) map[string]string {
	names := map[string]string{}
	for _, n := range list {
		for _, pool := range n.IPAM.Config {
			if driveropt.IsTicket(pool.Gateway) {
				names[pool.Gateway.String()] = engine.IsolatedNetwork(n)
			}
		}
	}
	return names
}

// withDefaultSubnets returns a copy of a list in which the default subnets replace the placeholders of the
// Docker networks that belong to the default network. Only its subnet leads from an attachment to such a network.
func (n *network) withDefaultSubnets(list []dockernetwork.Summary) []dockernetwork.Summary {
	list = slices.Clone(list)
	for i, summary := range list {
		pools := slices.Clone(summary.IPAM.Config)
		for j, pool := range pools {
			switch {
			case !driveropt.IsTicket(pool.Gateway) || engine.IsolatedNetwork(summary) != "":
			case pool.Gateway.Is4():
				pools[j].Subnet = n.core.Config().DefaultSubnet
			case n.core.IPAM6() != nil:
				_, pools[j].Subnet = n.core.IPAM6().Prefixes()
			}
		}
		list[i].IPAM.Config = pools
	}
	return list
}
