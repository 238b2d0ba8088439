package firewall

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// This file ends the connections that contradict the rules, because the rules have changed or were missing.
//
// Our filters judge every packet from a client, and accept every packet from a server. A denied connection
// therefore stops in one direction at once, and a review stops the other direction.

// deniedPriority follows the usual filters, so that only packets which all of them accept reach the chain.
const deniedPriority = 1000

// addDeniedChain adds the chain that drops the replies of ended connections. A packet from the client that
// gets this far proves that the connection is allowed, and reopens it.
func addDeniedChain(b *nft.Batch, bridge string, ended *conntrack.Ended) {
	const name = "denied"
	b.BaseChain(name, nftables.ChainTypeFilter, nftables.ChainHookForward, deniedPriority)
	// Without this rule, the eBPF shortcut could not prove that bridged packets are unaffected.
	b.Rule(name, named(bridge).compile(nft.InputName), named(bridge).compile(nft.OutputName), nft.Accept())
	ended.Stop(b, name, func(string) {})
}

// A policy is the tables of one set of Rules, for judging connections.
type policy struct {
	tables  []table
	overlay []netip.Prefix // the subnets in which the host has an address
}

func policyOf(f Rules) policy {
	p := policy{overlay: f.subnets()}
	for _, kind := range tableKinds {
		p.tables = append(p.tables, kind.describe(f))
	}
	for _, n := range f.Networks {
		p.overlay = append(p.overlay, n.subnets()...)
	}
	return p
}

func (p policy) denies(f flow) bool {
	return slices.ContainsFunc(p.tables, func(t table) bool { return t.judge(forwardHook, f) != accept })
}

func (p policy) masquerades(f flow) bool {
	return slices.ContainsFunc(p.tables, func(t table) bool { return t.judge(natHook, f) == masquerade })
}

// decide returns what to do with the conntrack entry of a flow. before has the tables of all rules that were
// replaced since the last review.
func decide(before, now policy, e *conntrack.Entry, f flow) conntrack.Action {
	switch {
	case now.denies(f):
		return conntrack.End
	case e.Ended:
		return conntrack.Reopen
	case f.protocol == tcp && e.Replied:
		return conntrack.Keep // it works, and would not survive another source address
	}
	// A translation that we did not make either belongs to another program.
	translated := e.Original.Source.Addr() != e.Reply.Destination.Addr()
	if wanted := now.masquerades(f); wanted && !translated || !wanted && translated && before.masquerades(f) {
		return conntrack.Delete
	}
	return conntrack.Keep
}

// review applies decide to the connections that the host routes from or to the overlay, and returns the
// number of changed entries.
func review(before, now policy, ended *conntrack.Ended) (changed int, err error) {
	if len(now.overlay) == 0 {
		return 0, nil
	}
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return 0, fmt.Errorf("review open connections: %w", err)
	}
	defer handle.Close()
	routes := routeCache{handle, map[netip.Addr]string{}, map[int]string{}}
	changes, err := conntrack.Review(0, conntrack.Request{Ended: ended, Judge: func(e *conntrack.Entry) conntrack.Action {
		f := flow{
			from: e.Original.Source.Addr(), to: e.Reply.Source, protocol: protocol(e.Original.Protocol),
			published: e.Status&(conntrack.StatusDestinationNAT|conntrack.StatusExpected) != 0,
		}
		if !slices.ContainsFunc(now.overlay, func(p netip.Prefix) bool { return p.Contains(f.from) || p.Contains(f.to.Addr()) }) {
			return conntrack.Keep
		}
		// Conntrack does not record the devices. If both ends are behind one device, the packets are bridged.
		f.in, f.out = routes.device(f.from), routes.device(f.to.Addr())
		if f.in == "" || f.out == "" || f.in == f.out {
			return conntrack.Keep
		}
		return decide(before, now, e, f)
	}})
	if err != nil && !errors.Is(err, errors.ErrUnsupported) { // without the module, only the replies keep passing
		return 0, fmt.Errorf("review open connections: %w", err)
	}
	return changes.Total, nil
}

// routeCache asks the kernel once for the route to each address.
type routeCache struct {
	handle  *netlink.Handle
	devices map[netip.Addr]string
	names   map[int]string
}

// device returns the device behind which an address is. It returns "" for the host's own addresses, for
// multicast groups, and if there is no route.
func (c routeCache) device(addr netip.Addr) string {
	name, known := c.devices[addr]
	if known {
		return name
	}
	if routes, err := c.handle.RouteGet(addr.AsSlice()); err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST {
		name = c.name(routes[0].LinkIndex)
	}
	c.devices[addr] = name
	return name
}

func (c routeCache) name(index int) string {
	if _, known := c.names[index]; !known {
		if link, err := c.handle.LinkByIndex(index); err == nil {
			c.names[index] = link.Attrs().Name
		}
	}
	return c.names[index]
}
