package declared

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/internal/compose/overlayip"
)

// This file applies the items that belong to the host itself.

// applyRestrictions reports whether the host has the saved restrictions afterwards.
func (r *run) applyRestrictions(ctx context.Context, saved, present backup.Host) bool {
	lacksOutbound := saved.RestrictOutbound && !present.RestrictOutbound
	lacksInbound := saved.RestrictInbound && !present.RestrictInbound
	if !lacksOutbound && !lacksInbound {
		return true
	}

	plan := creation{item: "gateway restrictions", obstacle: r.routesObstacle()}
	return r.create(ctx, plan, func(context.Context) error {
		return r.cfg.Routes.RestrictHost(saved.RestrictOutbound, saved.RestrictInbound)
	})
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

	created := r.create(ctx, plan, func(ctx context.Context) error {
		if err := r.cfg.Attachments.Claim(ctx, owner, saved.Address); err != nil {
			return err
		}

		if n.ID == "" {
			return r.cfg.HostAddrs.Add(saved.Address, !saved.NoMasquerade)
		}
		_, err := r.cfg.Attachments.Networks.Expose(ctx, n.ID) // it uses the claimed address
		return err
	})
	if !created {
		r.unjoined = append(r.unjoined, saved.Network)
	}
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
	plan := creation{item: item, obstacle: cmp.Or(r.routesObstacle(), err, r.familyObstacle(saved.Prefix.Addr()))}
	if slices.Contains(r.unjoined, saved.Network) { // the route would give the host another address
		plan.obstacle = cmp.Or(plan.obstacle, errors.New("the host lacks its address in that network"))
	}

	r.create(ctx, plan, func(ctx context.Context) error {
		if err := r.cfg.Routes.RestrictExits(n.ID, saved.Closed); err != nil {
			return err
		}

		offer := offerOf(saved)
		offer.NetworkID = n.ID
		_, err := r.cfg.Routes.Add(ctx, offer)
		return err
	})
}

func (r *run) applyName(ctx context.Context, saved backup.Name, present []backup.Name) {
	saved = canonicalName(saved)
	saved.Name = r.fullName(saved.Name)
	if saved.Owner == overlayip.HostID {
		saved.Address = r.ownAddress(saved.Address)
	}

	item := fmt.Sprintf("name %s for %s", saved.Name, saved.Address)
	if slices.Contains(present, saved) {
		r.report(item, backup.Unchanged, "")
		return
	}

	// Access lists refer to names. If the name has been pointed elsewhere since the export, its
	// old address would widen those lists.
	if addr := r.newAddressOf(saved.Name); addr.IsValid() {
		r.report(item, backup.Differs, "the name now has the address "+addr.String())
		return
	}

	r.create(ctx, creation{item: item, obstacle: r.nameObstacle(saved)}, func(context.Context) error {
		return r.cfg.DNS.Add(saved.Name, cmp.Or(saved.Owner, externOwner), saved.Address)
	})
}

func (r *run) nameObstacle(n backup.Name) error {
	if r.cfg.DNS.Table == nil {
		return errors.New("DNS is disabled on this host")
	}

	// A dry run has not given the host its addresses.
	isExposed := r.dryRun || overlayip.Has(r.cfg.HostAddrs.Addresses(), n.Address)
	if n.Owner == overlayip.HostID && !isExposed {
		return errors.New("it names the host, which has no address in the default network")
	}
	return r.familyObstacle(n.Address)
}

// newAddressOf returns an outside address that has a name in the cluster but not in the backup, or zero.
func (r *run) newAddressOf(name string) netip.Addr {
	if r.cfg.DNS.Table == nil {
		return netip.Addr{}
	}
	if _, exists := r.cfg.DNS.Table.Lookup(name); !exists { // the usual case, which must not copy the table
		return netip.Addr{}
	}

	listed := map[netip.Addr]bool{}
	for _, h := range r.saved.Hosts {
		for _, n := range h.Names {
			if r.fullName(n.Name) == name {
				listed[n.Address] = true
			}
		}
	}

	for _, e := range r.cfg.DNS.Table.Entries() {
		if e.Live() && e.Owner == externOwner && r.fullName(e.Hostname) == name && !listed[e.Addr] {
			return e.Addr
		}
	}
	return netip.Addr{}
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
