package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/routing"
	"github.com/overweave/overweave/fastdp/node/internal/services"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
)

// A RouteMode says which routes of its network a workload gets.
type RouteMode string

const (
	// SubnetRoutes gives the workload the routes to subnets.
	SubnetRoutes RouteMode = workload.SubnetRoutes
	// ExitRoutes is like SubnetRoutes, but also sends all other traffic that leaves the overlay to
	// an exit gateway, including DNS queries. To prevent leaks, the workload's own default routes
	// stay blocked while no gateway is available, and even after Detach.
	ExitRoutes RouteMode = workload.ExitRoutes
	// NoRoutes gives the workload no routes.
	NoRoutes RouteMode = workload.NoRoutes
)

func (m RouteMode) check(tap, dhcp bool) error {
	switch {
	case m == "" || m == NoRoutes:
	case m != SubnetRoutes && m != ExitRoutes:
		return fmt.Errorf("unknown choice of routes %q (valid: %s, %s, %s)", m, SubnetRoutes, ExitRoutes, NoRoutes)
	case tap && m == ExitRoutes:
		return fmt.Errorf("%w: a virtual machine cannot be confined to an exit gateway", ErrUnsupported)
	case tap && !dhcp:
		return fmt.Errorf("%w: a virtual machine without DHCP has to configure its own routes", ErrUnsupported)
	}
	return nil
}

// A Route asks the host to be a gateway from the overlay to a subnet that the host can reach.
type Route struct {
	// Prefix is the subnet. 0.0.0.0/0 and ::/0 make the host an exit gateway; see [ExitRoutes].
	Prefix netip.Prefix
	// Network is the name or ID of the named network that gets the route, or empty for the default network.
	Network string
	// NoMasquerade preserves the workloads' addresses. The subnet then needs a route back via this host.
	NoMasquerade bool
	// Inbound lets machines in the subnet open connections to workloads. It requires NoMasquerade.
	Inbound bool
}

// AddRoute makes the host a gateway to a subnet, or changes the options of an existing route. The
// network's workloads and stations on all hosts can then reach the subnet. If several hosts add the
// same route, one gateway is active and the rest are on standby.
//
// The route persists across restarts. If the host has no address in the network, it gets an address
// and keeps it. The node does not turn on IP forwarding. If the host cannot forward at the moment,
// the route is still added, and the result says why. [Status.Routes] lists the routes of all hosts.
func (n *Node) AddRoute(ctx context.Context, r Route) (offer network.Offer, err error) {
	err = n.do(ctx, func(ctx context.Context) (err error) {
		if offer, err = n.offerFor(ctx, r); err == nil {
			offer, err = n.routes.Add(ctx, offer)
			n.dns.Rebind()
		}
		return err
	})
	return offer, err
}

// RemoveRoute reverses [Node.AddRoute] for r.Prefix and r.Network. When the last gateway has removed a route,
// the workloads lose the route.
//
// The host keeps its address, and still refuses the connections that it has refused as a gateway. Only a
// host on which [Node.Unrestrict] was called becomes a router when its last route ends.
func (n *Node) RemoveRoute(ctx context.Context, r Route) error {
	return n.do(ctx, func(ctx context.Context) error {
		offer, err := n.offerFor(ctx, r)
		if errors.Is(err, network.ErrNotFound) || errors.Is(err, network.ErrConflict) {
			offer.NetworkID = input.Trim(r.Network) // the route of such a network is kept under its ID
		} else if err != nil {
			return err
		}

		if found, err := n.routes.Remove(offer); found {
			return err
		}
		if err != nil {
			return err
		}
		return fmt.Errorf("remove route %s: this host is not a gateway for it in that network", r.Prefix)
	})
}

func (n *Node) offerFor(ctx context.Context, r Route) (network.Offer, error) {
	offer := network.Offer{Prefix: r.Prefix, NoMasquerade: r.NoMasquerade, Inbound: r.Inbound}
	if n.routes == nil {
		return offer, n.attachments.NeedsRange("routes")
	}
	name := input.Trim(r.Network)
	if name == "" {
		return offer, nil
	}
	joined, err := n.attachments.LookupNetwork(ctx, name)
	if err == nil && r.Prefix.Addr().Is6() && !joined.Subnet6.IsValid() {
		err = fmt.Errorf("%w: network %s has no IPv6 subnet", ErrUnsupported, joined.Name)
	}
	offer.NetworkID = joined.ID
	return offer, err
}

func (b *builder) openRoutes() (err error) {
	if b.engines.Networks == nil {
		return nil
	}
	b.routes, err = routing.Open(routing.Config{
		Self: b.identity.Name, Bridge: b.settings.Host.Bridge, Machine: b.machine, Store: b.store, Registry: b.engines.Networks,
		Forwarder: b.engines.Switch.Forwarder(), Pools: b.pools, HostAddrs: b.hostAddrs, Attachments: b.attachments,
		Restrictions: b.restrictions, Changed: b.routesChanged, Log: b.log,
	})
	return err
}

// routeConflicts returns the routes that workloads do not use. st needs its Mesh and Routes.
func (n *Node) routeConflicts(st *Status) []services.RouteConflict {
	if len(st.Routes) == 0 {
		return nil
	}
	return harmfulConflicts(st, n.attachments.Clients.RouteConflicts())
}

// harmfulConflicts deletes the conflicts with a subnet that the host shares with a gateway of the route.
func harmfulConflicts(st *Status, all []services.RouteConflict) []services.RouteConflict {
	return slices.DeleteFunc(all, func(c services.RouteConflict) bool {
		return slices.ContainsFunc(st.Routes, func(r network.Route) bool {
			return r.Prefix == c.Route.Prefix && slices.ContainsFunc(r.Gateways, func(g network.Gateway) bool { return sharesLAN(st.Mesh, g, c.LAN) })
		})
	})
}

// sharesLAN reports whether a subnet of this host is known to be the gateway's subnet too. The workloads then reach
// the right machines without the route.
func sharesLAN(m mesh.Status, g network.Gateway, lan netip.Prefix) bool {
	return lan.IsValid() && g.Peer == m.Name || slices.ContainsFunc(m.Connections, func(c mesh.ConnStatus) bool {
		return c.Name == g.Peer && lan.Contains(c.Address.Addr().Unmap())
	})
}

func (n *Node) routeProblems(st *Status) (list []problem.Problem) {
	for _, r := range st.Routes {
		if !r.Via.IsValid() {
			list = append(list, problem.RouteDown.New(r.Prefix.String(), "route %s has no working gateway", r))
		}
		for _, g := range r.Gateways {
			if g.Peer != st.Mesh.Name {
				continue
			}
			if g.Doubt != "" {
				list = append(list, problem.RouteInDoubt.New(r.Prefix.String(), "this gateway may have lost the subnet of route %s: %s", r, g.Doubt))
			}
			for _, p := range n.routes.ClosedSubnets(r) {
				list = append(list, problem.RouteStillClosed.New(p.String(), "the exit route %s still refuses %s, whose route was removed", r, p))
			}
		}
	}
	return append(list, n.routes.Problems()...)
}

// missingExits returns a problem for each workload that asks for an exit gateway in a network without one.
func missingExits(routes []network.Route, attachments []workload.Record) (list []problem.Problem) {
	for _, att := range attachments {
		isExit := func(r network.Route) bool { return r.Prefix.Bits() == 0 && r.NetworkID == att.NetworkID }
		if RouteMode(att.Routes) == ExitRoutes && !slices.ContainsFunc(routes, isExit) {
			list = append(list, problem.ExitMissing.New(att.ID, "%s asks for an exit gateway, but its network has none", att.ID))
		}
	}
	return list
}

// unusedRoutes returns one problem for each cause, because a subnet of the host affects all workloads alike.
func unusedRoutes(conflicts []services.RouteConflict) (list []problem.Problem) {
	affected := map[string]int{}
	for _, c := range conflicts {
		affected[c.Text]++
	}
	for _, c := range conflicts {
		who, count := c.Workload, affected[c.Text]
		if count > 1 {
			who = fmt.Sprintf("%s (and %d more)", who, count-1)
		}
		if delete(affected, c.Text); count > 0 {
			list = append(list, problem.RouteUnused.New(c.Route.Prefix.String(), "%s: %s", who, c.Text))
		}
	}
	return list
}
