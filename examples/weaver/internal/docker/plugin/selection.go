package plugin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
)

// This file decides to which network of the overlay a new Docker network belongs.
//
// The IPAM option is the better source, because the ID of the pool then holds the name and the subnet. Many versions
// of Compose drop IPAM options, however, and the driver options arrive only after Docker has fixed that ID. A pool that
// is requested with neither a name nor a subnet therefore gets a ticket, which CreateNetwork binds to a network.

// ticketPrefix precedes the ticket in the ID of a pool. Release 0.9 rejects such an ID and quotes it.
const ticketPrefix = "needs-a-newer-weaver:"

const (
	// createCommand creates an isolated Docker network with every version of Docker.
	createCommand = "docker network create --driver " + Name + " --ipam-driver " + Name + " --ipam-opt " + driveropt.NetworkKey + "="

	// selectionRemedy shows how to select a network. It works with every version of Compose.
	selectionRemedy = "run `" + createCommand + "NAME NAME`, " +
		"or add `driver_opts: {" + driveropt.NetworkKey + ": NAME}` to the network in the Compose file; " +
		"if the project runs on other hosts, take it down and up there too, or they stay in the default network and cannot reach this host's containers; " +
		"to share the default network with all other projects, pass the driver option " + driveropt.DefaultKey + "=true"
)

// ticketPool returns a pool whose network CreateNetwork will select.
func ticketPool(v6 bool) poolAnswer {
	ticket, placeholder := driveropt.NewTicket(v6)
	return newPoolAnswer(ticketPrefix+ticket.String(), placeholder, netip.PrefixFrom(ticket, ticket.BitLen()))
}

// ticketOf returns the ticket in the ID of a pool, if it has one.
func ticketOf(id string) (ticket netip.Addr, ok bool) {
	text, found := strings.CutPrefix(id, ticketPrefix)
	ticket, _ = netip.ParseAddr(text) // IsTicket rejects the zero address
	return ticket, found && driveropt.IsTicket(ticket)
}

// findPool returns the pool with an ID.
func (d *driver) findPool(ctx context.Context, id string) (p pool, err error) {
	ticket, hasTicket := ticketOf(id)
	if !hasTicket {
		return d.parsePool(id)
	}

	if p.network, err = d.net.Bound(ctx, ticket); err != nil {
		return p, err
	}
	if p.network == "" {
		_, p.subnet, err = d.subnets(ctx, ticket.Is6())
	} else {
		p.subnet, err = d.net.NamedSubnet(ctx, p.network, netip.Prefix{}, ticket.Is6())
	}
	p.within = p.subnet
	return p, err
}

// newPools describes the pools of a new Docker network.
type newPools struct {
	isolated string       // the network that the IPAM option has selected
	shared   bool         // a pool has a fixed subnet of the default network
	tickets  []netip.Addr // of the pools that have no subnet yet
}

// poolsOf classifies the pools of a request. Docker passes on neither the IDs of the pools nor the IPAM options, so the
// subnet has to identify the named network. The pool may be a placeholder, but the gateway has the real prefix.
func (d *driver) poolsOf(r networkRequest) (pools newPools) {
	for _, data := range append(r.IPv4Data, r.IPv6Data...) {
		gateway, _ := netip.ParsePrefix(cmp.Or(data.Gateway, data.Pool)) // the zero prefix has no name
		switch {
		case driveropt.IsTicket(gateway.Addr()):
			pools.tickets = append(pools.tickets, gateway.Addr())
		case d.net.NameOf(gateway.Masked()) != "":
			pools.isolated = d.net.NameOf(gateway.Masked())
		default:
			pools.shared = true
		}
	}
	return pools
}

// choose returns the isolated network of a new Docker network, or "" for the default network.
func (d *driver) choose(pools newPools, s driveropt.Selection) (string, error) {
	switch {
	case pools.isolated != "":
		if s.Default || cmp.Or(s.Isolated, pools.isolated) != pools.isolated {
			return "", fmt.Errorf("the IPAM option %s selects the isolated network %s, but the driver options select another network; make them agree",
				driveropt.NetworkKey, pools.isolated)
		}
		return pools.isolated, nil

	case s.Isolated != "" && pools.shared:
		return "", fmt.Errorf("the network would not be isolated: with a subnet, or after `weave launch`, it needs the IPAM option %s too, "+
			"which many versions of Compose drop; run `%s%s NAME`, with your --subnet, and declare that network as external in a Compose file",
			driveropt.NetworkKey, createCommand, s.Isolated)

	case s == driveropt.Selection{} && (d.net.RequiresSelection() || len(pools.tickets) > 0):
		return "", errors.New("the network would not be isolated, because it names no isolated network; " + selectionRemedy)
	}
	return s.Isolated, nil
}

// selectNetwork connects a new Docker network to the network that its options select, or refuses it.
func (d *driver) selectNetwork(ctx context.Context, r networkRequest, s driveropt.Selection) error {
	pools := d.poolsOf(r)
	name, err := d.choose(pools, s)
	if err != nil {
		return err
	}

	// If the creation fails later, Docker releases the gateways, which unbinds the tickets.
	for _, ticket := range pools.tickets {
		if err := d.bind(ctx, ticket, name); err != nil {
			return err
		}
	}

	if name != "" {
		return d.net.Creating(ctx, r.NetworkID, name)
	}
	return nil
}

// bind binds a ticket, and creates its network if that is a named network.
func (d *driver) bind(ctx context.Context, ticket netip.Addr, name string) error {
	ctx, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	if _, err := d.resolve(ctx, pool{network: name}, ticket.Is6()); err != nil {
		return err
	}
	return d.net.Bind(ticket, name)
}
