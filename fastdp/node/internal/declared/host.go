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

// applyRestrictions gives the host the saved restrictions, or sets r.unrestricted.
func (r *run) applyRestrictions(ctx context.Context, saved, present backup.Host) {
	lacksOutbound := saved.RestrictOutbound && !present.RestrictOutbound
	lacksInbound := saved.RestrictInbound && !present.RestrictInbound
	if !lacksOutbound && !lacksInbound {
		return
	}

	plan := creation{item: "gateway restrictions", obstacle: r.routesObstacle()}
	created := r.create(ctx, plan, func(context.Context) error {
		return r.cfg.Routes.RestrictHost(saved.RestrictOutbound, saved.RestrictInbound)
	})
	if !created {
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
		_, err := r.cfg.Attachments.Expose(ctx, n.ID) // it uses the claimed address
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
	plan := creation{item: item, obstacle: cmp.Or(r.routesObstacle(), r.unrestricted, err, r.familyObstacle(saved.Prefix.Addr()))}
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

// newAddressOf returns an address that has a name in the cluster but not in the backup, or zero.
func (r *run) newAddressOf(name string) netip.Addr {
	if r.cfg.DNS.Table == nil {
		return netip.Addr{}
	}
	if _, exists := r.cfg.DNS.Table.Lookup(name); !exists { // the usual case, which must not copy the table
		return netip.Addr{}
	}

	listed, namesHost := r.savedAddressesOf(name)
	for _, e := range r.cfg.DNS.Table.Entries() {
		if !e.Live() || r.fullName(e.Hostname) != name || listed[e.Addr] {
			continue
		}

		// The name of a host follows it to its new address.
		if e.Owner != overlayip.HostID || !namesHost {
			return e.Addr
		}
	}
	return netip.Addr{}
}

// savedAddressesOf returns the addresses that have a name in the backup, and whether any belongs to a host.
func (r *run) savedAddressesOf(name string) (listed map[netip.Addr]bool, namesHost bool) {
	listed = map[netip.Addr]bool{}
	isName := func(other string) bool { return r.fullName(other) == name }

	for _, h := range r.saved.Hosts {
		for _, n := range h.Names {
			if isName(n.Name) {
				listed[n.Address] = true
				namesHost = namesHost || n.Owner == overlayip.HostID
			}
		}

		for _, w := range h.Workloads {
			if !slices.ContainsFunc(w.Names, isName) {
				continue
			}
			for _, p := range w.Addresses {
				listed[p.Addr()] = true
			}
		}
	}
	return listed, namesHost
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
