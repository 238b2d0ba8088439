package declared

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/routing"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

// This file applies the host's own restrictions, addresses and routes.

// markOf returns the mark that a part of a backup declares.
func markOf(h backup.Host) routing.Mark {
	switch {
	case h.Restricted:
		return routing.Restricted
	case h.RestrictInbound:
		return routing.Closed
	case h.RestrictOutbound:
		return routing.ClosedOutbound
	case h.Unrestricted:
		return routing.Unrestricted
	}
	return routing.Unmarked
}

// applyRestrictions gives the host the saved mark. It sets r.unrestricted if the host may route more than the
// backup permits.
func (r *run) applyRestrictions(ctx context.Context, saved, present backup.Host) {
	want, have := markOf(saved), markOf(present)
	if want == routing.Unmarked {
		return
	}

	item := "routing for other machines"
	closes := want != routing.Unrestricted
	if closes {
		item = "gateway restrictions"
	}

	// Like any other declaration, the host's own mark is not replaced, unless that only closes more.
	applied := false
	switch {
	case have == want, closes && have > want:
		r.report(item, backup.Unchanged, "")
		applied = true
	case have == routing.Unmarked, closes && have != routing.Unrestricted:
		applied = r.create(ctx, creation{item: item}, func(context.Context) error { return r.cfg.SetMark(want) })
	default:
		r.report(item, backup.Differs, difference("unrestricted", present.Unrestricted, saved.Unrestricted))
	}

	if closes && !applied {
		r.unrestricted = errors.New("the host lacks its gateway restrictions")
	}
}

func (r *run) routesObstacle() error {
	if r.cfg.Routes == nil {
		return r.cfg.Attachments.NeedsRange("routes")
	}
	return nil
}

func (r *run) applyExposure(ctx context.Context, saved backup.Exposure, present []backup.Exposure) {
	item := inNetwork("host address "+saved.Address.String(), saved.Network)
	automatic := r.cfg.HostAddrs.IsAutomatic(saved.Address) && !saved.NoMasquerade
	if automatic || slices.Contains(present, saved) {
		r.report(item, backup.Unchanged, "")
		return
	}

	for _, e := range present {
		if e.Network != saved.Network {
			continue
		}
		if e.Address == saved.Address && saved.Network != "" {
			r.applyOpenPorts(ctx, item, saved)
			return
		}
		if e.Address == saved.Address {
			r.report(item, backup.Differs, difference("noMasquerade", e.NoMasquerade, saved.NoMasquerade))
			return
		}
		if e.Network != "" { // a host has one interface in a named network
			r.report(item, backup.Differs, "the host has the address "+e.Address.String())
			return
		}
	}

	n, err := r.join(saved.Network, saved.Address)
	owner := hostOwner(n.ID)
	plan := creation{item: item, obstacle: cmp.Or(err, r.addressObstacle(saved.Address, owner))}
	if own := r.ownAddress(saved.Address.Addr()); plan.obstacle != nil && saved.Network == "" && own != saved.Address.Addr() {
		r.report(item, backup.Differs, "the host has the address "+own.String())
		return
	}

	plan.obstacle = cmp.Or(r.unrestricted, plan.obstacle)
	created := r.create(ctx, plan, func(ctx context.Context) error {
		if err := r.cfg.Attachments.Claim(ctx, owner, saved.Address); err != nil {
			return err
		}

		if n.ID == "" {
			return r.cfg.HostAddrs.Add(saved.Address, !saved.NoMasquerade)
		}

		join := r.cfg.Attachments.Join
		if saved.OpenPorts {
			join = r.cfg.Attachments.Expose
		}
		_, err := join(ctx, n.ID) // it uses the claimed address
		return err
	})
	if !created {
		r.unjoined = append(r.unjoined, saved.Network)
	} else if r.dryRun && saved.Network == "" {
		r.planned.subnets = append(r.planned.subnets, saved.Address)
	}
}

// applyOpenPorts handles a membership that the host has already, with another value of OpenPorts. The host may have
// joined by itself, for example after it has lost its state, so that is no reason to keep its ports closed.
func (r *run) applyOpenPorts(ctx context.Context, item string, saved backup.Exposure) {
	if !saved.OpenPorts {
		r.report(item, backup.Differs, difference("openPorts", true, false))
		return
	}

	n, err := r.join(saved.Network, saved.Address)
	r.create(ctx, creation{item: item, detail: "ports opened", obstacle: err}, func(ctx context.Context) error {
		_, err := r.cfg.Attachments.Expose(ctx, n.ID)
		return err
	})
}

// hostOwner returns the owner of the host's own addresses in a network.
func hostOwner(networkID string) string {
	if networkID == "" {
		return overlayip.HostID
	}
	return overlayip.HostNetworkPrefix + networkID
}

func (r *run) applyRoute(ctx context.Context, saved backup.Route, present []backup.Route) {
	item := inNetwork("route "+saved.Prefix.String(), saved.Network)
	for _, route := range present {
		if route.Prefix == saved.Prefix && route.Network == saved.Network {
			r.compare(item, routeDifferences(route, saved))
			return
		}
	}

	n, err := r.join(saved.Network)
	plan := creation{item: item, obstacle: cmp.Or(r.routesObstacle(), r.unrestricted, err, r.familyObstacle(saved.Prefix.Addr()))}
	if slices.Contains(r.unjoined, saved.Network) { // the route would give the host another address
		plan.obstacle = cmp.Or(plan.obstacle, errors.New("the host lacks its address in that network"))
	}

	// A network that a dry run has not created has no ID, so its name tells its routes apart.
	offer := offerOf(saved, cmp.Or(n.ID, n.Name))
	if plan.obstacle == nil {
		plan.obstacle = r.cfg.Routes.CheckAdd(offer, r.planned.routes...)
	}

	created := r.create(ctx, plan, func(ctx context.Context) error {
		if err := r.cfg.Routes.RestrictExits(n.ID, saved.Closed); err != nil {
			return err
		}
		_, err := r.cfg.Routes.Add(ctx, offer)
		return err
	})
	if created && r.dryRun {
		r.planRoute(offer)
	}
}

// planRoute records a route of a dry run. A gateway that has no address of the route's IP version
// allocates one in the default subnet.
func (r *run) planRoute(o network.Offer) {
	r.planned.routes = append(r.planned.routes, o)

	is4 := o.Prefix.Addr().Is4()
	hasAddress := slices.ContainsFunc(r.ownSubnets(), func(p netip.Prefix) bool { return p.Addr().Is4() == is4 })
	if o.NetworkID != "" || hasAddress {
		return
	}

	if is4 {
		r.planned.subnets = append(r.planned.subnets, r.cfg.Pools.V4.DefaultSubnet())
	} else {
		_, subnet := r.cfg.Pools.V6.Prefixes()
		r.planned.subnets = append(r.planned.subnets, subnet)
	}
}

// ownSubnets returns the subnets of the default network in which the host has or would have an address.
func (r *run) ownSubnets() []netip.Prefix {
	return slices.Concat(r.cfg.HostAddrs.Addresses(), r.planned.subnets)
}

// ownAddress returns the host's address in the subnet of its former address. If there is no such
// address, it returns the former address.
func (r *run) ownAddress(former netip.Addr) netip.Addr {
	own := r.cfg.HostAddrs.Addresses()
	i := slices.IndexFunc(own, func(p netip.Prefix) bool { return p.Contains(former) })
	if i < 0 || overlayip.Has(own, former) {
		return former
	}
	return own[i].Addr()
}
