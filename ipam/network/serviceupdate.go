package network

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// This file passes the changes of the index to the allocator, the callbacks and the table.

// A serviceUpdate holds the changes for one call of update.
type serviceUpdate struct {
	changes  []entryChange
	hosts    map[netip.Addr]peer.Name // as for Config.OnBackendChanges
	vanished []Service                // only in the first update; see services.vanished

	unclaimed        map[netip.Addr]heldAddr // all of them
	unclaimedChanged bool
}

// visible returns the table. Before the first update, it brings the table up to date without the
// callbacks, because the queries that have waited for a restart arrive that early.
func (s *services) visible() *serviceTable {
	if s.started.Load() {
		return s.table
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.started.Load() {
		s.commitSilently()
	}
	return s.table
}

// commitSilently commits the changes without reporting them. The caller holds mu.
func (s *services) commitSilently() {
	u := s.collect()
	s.table.commit(u.changes, u.unclaimed)

	for _, c := range u.changes {
		if c.after.exists() {
			delete(s.vanished, c.key)
		} else if c.before.exists() {
			s.vanished[c.key] = c.before.Service
		}
	}
}

// collect takes the changes since its last call. The caller holds mu.
func (s *services) collect() (u serviceUpdate) {
	if networks := s.catalog.applied(); networks != s.networks {
		s.followNetworks(networks)
	}

	u.changes, u.hosts = s.index.takeChanges(s.networks, s.table)
	for addr, host := range u.hosts {
		switch {
		case host == s.hosts[addr]:
			delete(u.hosts, addr)
		case host == 0:
			delete(s.hosts, addr)
		default:
			s.hosts[addr] = host
		}
	}

	// An address becomes unclaimed before its holder leaves the index, so this order cannot miss it.
	u.unclaimed, u.unclaimedChanged = s.roster.takeUnclaimed()
	if !u.unclaimedChanged {
		u.unclaimed = s.table.unclaimedAddrs()
	}
	return u
}

// followNetworks handles a new table of networks. The caller holds mu.
func (s *services) followNetworks(networks *networkTable) {
	// A service names the network that has exactly its subnet, unless that network has lost a conflict.
	subnets := map[netip.Prefix]bool{}
	for _, n := range slices.Concat(s.networks.notIn(networks), networks.notIn(s.networks), s.networks.clashing, networks.clashing) {
		subnets[n.Subnet] = true
		subnets[n.Subnet6] = true
	}
	s.index.markSubnets(subnets)
	s.networks = networks

	if len(s.orphans()) > 0 {
		chans.Wake(s.roster.maintenanceDue)
	}
}

// collectAll is collect for the first update, in which everything is new. The table shows the
// services at once, because after a restart the clients still have their rules. The caller holds mu.
func (s *services) collectAll() serviceUpdate {
	s.commitSilently()
	s.started.Store(true)

	u := serviceUpdate{hosts: maps.Clone(s.hosts), unclaimed: s.table.unclaimedAddrs(), unclaimedChanged: true}
	for _, service := range s.table.list() {
		u.changes = append(u.changes, entryChange{key: service.key(), after: s.table.entry(service.key())})
	}

	u.vanished = slices.Collect(maps.Values(s.vanished))
	s.vanished = nil
	return u
}

// update derives the services that have changed, reports them, and returns the table.
func (s *services) update() *serviceTable {
	s.updating <- struct{}{}
	defer func() { <-s.updating }()

	s.mu.Lock()
	var u serviceUpdate
	var wasUnclaimed map[netip.Addr]heldAddr
	if s.started.Load() {
		u = s.collect()
		wasUnclaimed = s.table.unclaimedAddrs()
	} else {
		u = s.collectAll()
	}
	for _, c := range u.changes {
		s.follow(c.key, c.after)
	}
	s.mu.Unlock()

	if len(u.changes) == 0 && !u.unclaimedChanged {
		return s.table
	}

	// The allocator must avoid an address from before the clients translate it until after they have stopped.
	before, after := u.virtualAddrs(wasUnclaimed)
	s.catalog.reserve(nil, after)

	// The callbacks come first, so that DNS returns a new address only when the clients translate it.
	s.report(u)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.table.commit(u.changes, u.unclaimed)
	s.catalog.reserve(before, nil)
	s.leases.endHeld(u.changes)
	s.notify()
	return s.table
}

// virtualAddrs returns the virtual IPv4 addresses that the update replaces, and their replacements.
func (u serviceUpdate) virtualAddrs(wasUnclaimed map[netip.Addr]heldAddr) (before, after []netip.Addr) {
	for _, c := range u.changes {
		if c.key.subnet.Addr().Is4() && !slices.Equal(c.before.Addrs, c.after.Addrs) {
			before = append(before, c.before.Addrs...)
			after = append(after, c.after.Addrs...)
		}
	}

	if u.unclaimedChanged {
		before = slices.AppendSeq(before, maps.Keys(wasUnclaimed))
		after = slices.AppendSeq(after, maps.Keys(u.unclaimed))
	}
	return before, after
}

// report calls Config.OnBackendChanges and Config.OnServices.
func (s *services) report(u serviceUpdate) {
	if s.onBackends != nil && len(u.hosts) > 0 {
		s.onBackends(u.hosts)
	}

	var changed []Service
	removed := u.vanished
	for _, c := range u.changes {
		switch {
		case c.after.equal(c.before.Service):
		case c.after.exists():
			changed = append(changed, c.after.Service)
		default:
			removed = append(removed, c.before.Service)
		}
	}
	if s.onChange != nil && len(changed)+len(removed) > 0 {
		s.onChange(changed, removed)
	}
}
