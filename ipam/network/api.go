package network

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
)

// WaitSync blocks until the Registry has fetched the networks from another peer, or until three
// seconds after the start of Run, whichever comes first. It returns an error only if ctx is done, the
// Registry is closed, or the bus has stopped first.
func (r *Registry) WaitSync(ctx context.Context) error {
	if err := r.cluster.waitSync(ctx); err != nil {
		return err
	}
	return r.cluster.unsynced
}

// List returns the networks, sorted by name and ID.
func (r *Registry) List() []Network { return slices.Clone(r.networkTable().list) }

// Containing returns the named network whose subnets contain addr, and reports whether there is
// one. It does not block.
func (r *Registry) Containing(addr netip.Addr) (Network, bool) {
	return r.networkTable().containing(addr)
}

// Lookup returns the network with the given name or ID, so that the caller can add a member. The
// error wraps [ErrNotFound] if there is no such network, and [ErrConflict] if the network shares
// its name or addresses with another network that has not yielded; see [Status.Yielded].
//
// Lookup first waits for [Registry.WaitSync], and also
// waits while the network is being created or removed. It does not report [ErrNotFound] while this peer is
// still fetching the networks from another peer.
//
// Another peer may remove the network before the member has been added. To detect that, call Lookup
// again once [Config.InUse] reports the new member.
func (r *Registry) Lookup(ctx context.Context, name string) (Network, error) {
	return whileOpen(ctx, r.cluster, func(ctx context.Context) (Network, error) {
		return r.replicator.lookup(ctx, normalize(name))
	})
}

// Check returns nil if the existing members of the network with an ID may exchange traffic. It does
// not block. After an error, the members could reach another network with the same subnet, so cut
// them off until Check returns nil again. [Config.OnNetworks] reports such changes.
//
// The error wraps [ErrRemoved] if a user has removed the network, [ErrConflict] if another network
// has won the subnet, and [ErrNotFound] if this peer does not know the network. Only ErrRemoved
// is final, so delete nothing because of the other errors.
func (r *Registry) Check(id string) error {
	table := r.catalog.table.Load()
	if winner, displaced := table.displaced[id]; displaced {
		return fmt.Errorf("%w: the subnet belongs to %s", ErrConflict, winner)
	}
	if _, exists := table.byID[id]; exists {
		return nil
	}
	if r.store.isRemoved(id) {
		return ErrRemoved
	}
	return ErrNotFound
}

// Create returns the network with the name want.Name, and creates it if it does not exist. It ignores
// want.ID. A subnet that is zero is chosen automatically: an unused /24 of the default subnet, and
// an unused /64 of the IPv6 range. Create also takes an existing network off [Status.Doubtful].
//
// Create fails if the network exists with different subnets, or if a requested
// subnet overlaps another network. It also fails if a peer that owns a part of the subnet does not
// respond. The error wraps [ErrInUse] if the subnet has allocated addresses.
func (r *Registry) Create(ctx context.Context, want Network) (Network, error) {
	want.ID, want.Name = "", normalize(want.Name)
	n, err := whileOpen(ctx, r.cluster, func(ctx context.Context) (Network, error) { return r.creator.create(ctx, want) })
	if err == nil && (n.Subnet != cmp.Or(want.Subnet, n.Subnet) || n.Subnet6 != cmp.Or(want.Subnet6, n.Subnet6)) {
		err = fmt.Errorf("it already exists with the subnets %v", slices.DeleteFunc([]netip.Prefix{n.Subnet, n.Subnet6}, isZero))
	}
	if err != nil {
		return Network{}, fmt.Errorf("create network %s: %w", want.Name, err)
	}

	r.catalog.confirm(n.ID)
	return n, nil
}

// CheckCreate returns an error if [Registry.Create] would refuse a new network after the creation of
// the planned networks. It changes nothing and asks no peer, so Create can still fail because of
// allocated addresses or an unreachable peer.
func (r *Registry) CheckCreate(want Network, planned ...Network) error {
	want.Name = normalize(want.Name)
	return r.creator.check(want, planned)
}

func isZero(p netip.Prefix) bool { return !p.IsValid() }

// Remove removes the network with the given name or ID from all peers, and returns its subnets to
// the default network. The error wraps [ErrNotFound] if there is no such network, [ErrInUse] if it
// has members, and [ErrConflict] if two networks have the name; pass the ID in that case. Remove
// also fails if an unreachable peer had allocated addresses in the subnet, because that peer may
// have members.
func (r *Registry) Remove(ctx context.Context, name string) error {
	_, err := whileOpen(ctx, r.cluster, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, r.creator.remove(ctx, name)
	})
	return err
}

// Status is a snapshot of a [Registry].
type Status struct {
	Networks   []Network        `json:"networks"`             // sorted by name and ID
	Conflicts  [][2]Network     `json:"conflicts,omitempty"`  // pairs that share a name or addresses, and accept no new members
	Unenforced []UnenforcedPeer `json:"unenforced,omitempty"` // empty while there are no networks

	// Yielded lists the networks that have left their name or subnets to another network, because they
	// have no known members or are doubtful. They accept no new members, and exist until they are removed.
	Yielded []Network `json:"yielded,omitempty"`
	// Doubtful lists the networks that a user may have removed, although no peer has evidence of that.
	// They work as usual. [Registry.Remove] or [Registry.Create] ends the doubt.
	Doubtful []Network `json:"doubtful,omitempty"`
}

// UnenforcedPeer is a peer that does not isolate the named networks, so that its containers can
// receive and forge their frames. See [Config.Unenforced].
type UnenforcedPeer struct {
	Name     string `json:"name"`
	Nickname string `json:"nickname"`
	Reason   string `json:"reason"`
}

// Status returns the networks, their conflicts, and the peers that do not isolate them.
func (r *Registry) Status() Status {
	table := r.catalog.table.Load()
	st := Status{Networks: slices.Clone(table.list)}
	if len(st.Networks) == 0 {
		return st
	}

	st.Conflicts = slices.Clone(table.conflicts)
	st.Doubtful = slices.Clone(table.doubtful)
	for _, n := range table.clashing {
		if _, yielded := table.yielded[n.ID]; yielded {
			st.Yielded = append(st.Yielded, n)
		}
	}

	for _, m := range r.cluster.bus.Members() {
		value, _ := r.cluster.records.Get(peerKey + m.Name.String())
		reason, ok := parseUnenforced(value)
		if !ok {
			reason = "Weave Net, or no IPv4 address range"
		}
		if reason != "" {
			st.Unenforced = append(st.Unenforced, UnenforcedPeer{m.Name.String(), m.Nickname, reason})
		}
	}
	return st
}

// Services returns the services of all peers, sorted by name and subnet.
func (r *Registry) Services() []Service { return slices.Clone(r.serviceTable().list()) }

// ServiceOf returns the service that has addr as a virtual address or as a backend. It does not block.
func (r *Registry) ServiceOf(addr netip.Addr) (Service, bool) {
	return r.serviceTable().serviceOf(addr)
}

// SetBackends replaces this peer's backends, and announces them to all peers. It ignores backends
// for which [Registry.ServiceAddr] would reject the name or the subnet. The backends are not
// stored. After a restart, call SetBackends before the bus runs, or other peers briefly stop using
// them. It does not wait for the disk or for other peers.
func (r *Registry) SetBackends(backends []Backend) { r.services.setBackends(backends) }

// ChangeBackends is like [Registry.SetBackends], but removes and then adds only the listed backends.
// Other peers see both steps at once, and the cost does not depend on the number of this peer's
// other backends. A backend is removed only if all its fields match.
func (r *Registry) ChangeBackends(removed, added []Backend) {
	r.services.changeBackends(removed, added)
}

// ServiceAddr returns the virtual address of the service with a full DNS name in a subnet, and allocates
// the address if no peer has done so. Run allocates missing addresses too, but only every few seconds, so
// call ServiceAddr before you add a backend or register its name. A new address is freed again after a
// minute if the service still has no backend then.
//
// An IPv4 subnet must lie in the allocator's range, and be a /30 or larger. If it is full, the
// error wraps [ipam.ErrExhausted]. An IPv6 subnet must be a /64 or larger. An IPv6 address is
// derived from a hash of the name, and needs no allocation.
func (r *Registry) ServiceAddr(ctx context.Context, name string, subnet netip.Prefix) (netip.Addr, error) {
	k := keyOf(name, subnet)
	if err := k.check(); err != nil {
		return netip.Addr{}, err
	}
	if k.subnet.Addr().Is6() {
		return k.candidate(0), nil
	}
	addr, err := whileOpen(ctx, r.cluster, func(ctx context.Context) (netip.Addr, error) { return r.allocator.obtain(ctx, k) })
	if err != nil {
		return netip.Addr{}, fmt.Errorf("allocate an address for service %s in %s: %w", k.name, k.subnet, err)
	}
	return addr, nil
}

// SetServiceRange makes this peer allocate the virtual IPv4 addresses for subnet only from the
// prefix within. Use it if the rest of the subnet is assigned by hand. If within is zero or is not
// inside subnet, the limit is removed. Existing services keep their addresses. The setting is not
// stored.
func (r *Registry) SetServiceRange(subnet, within netip.Prefix) { r.allocator.setRange(subnet, within) }

// Reserve keeps this peer's IPv4 allocator from choosing the addresses, and replaces the list of the previous call.
// Use it instead of [ipam.Allocator.Exclude], which the Registry calls. The list is neither stored nor replicated.
func (r *Registry) Reserve(addrs []netip.Addr) { r.catalog.reserveExternal(addrs) }

// CheckOffers returns the error that [Registry.SetOffers] would return. It changes nothing.
func (r *Registry) CheckOffers(offers []Offer) error {
	if len(offers) > maxOffers {
		return fmt.Errorf("too many routes: a gateway can have %d", maxOffers)
	}
	for i, o := range offers {
		if err := r.gateways.checkOffer(o); err != nil {
			return fmt.Errorf("invalid route %s: %w", o.Prefix, err)
		}
		if slices.ContainsFunc(offers[:i], func(other Offer) bool { return other.key() == o.key() }) {
			return fmt.Errorf("invalid route %s: it is listed twice", o.Prefix)
		}
	}
	return nil
}

// SetOffers replaces the routes for which this peer is a gateway, and announces them to all peers.
// The caller must forward their packets, and call SetOffers again whenever [Offer.Problem] changes.
// The offers are kept in [Config.Store]. If an offer is invalid or listed twice, or if
// there are more than 128 offers, SetOffers returns an error and changes nothing.
func (r *Registry) SetOffers(offers []Offer) error {
	if err := r.cluster.checkOpen(); err != nil {
		return err
	}
	if err := r.CheckOffers(offers); err != nil {
		return err
	}
	r.gateways.setOffers(offers)
	return nil
}

// Routes returns the routes of all networks, sorted by network and prefix. It does not block.
func (r *Registry) Routes() []Route { return slices.Clone(r.routes()) }

// RoutesIn returns the routes of one network, sorted by prefix. Pass both the name and the ID of a
// named network, or two empty strings for the default network. It does not block.
func (r *Registry) RoutesIn(name, networkID string) (list []Route) {
	routes := r.routes()
	first, _ := slices.BinarySearchFunc(routes, Route{Network: name, NetworkID: networkID}, compareRoutes)

	for _, route := range routes[first:] {
		if route.Network != name || route.NetworkID != networkID {
			break
		}
		list = append(list, route)
	}
	return list
}

// ExitRoutes returns a network's routes to 0.0.0.0/0 and ::/0, in that order, if it has such
// routes. Pass both the name and the ID of a named network, or two empty strings for the default
// network. Unlike [Registry.Routes], it is cheap enough to be called for every DNS query.
func (r *Registry) ExitRoutes(name, networkID string) (exits []Route) {
	routes := r.routes()
	for _, all := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		want := Route{Prefix: netip.PrefixFrom(all, 0), Network: name, NetworkID: networkID}
		if i, found := slices.BinarySearchFunc(routes, want, compareRoutes); found {
			exits = append(exits, routes[i])
		}
	}
	return exits
}

// networkTable, serviceTable and routes return the current tables, which are empty if r is nil.
func (r *Registry) networkTable() *networkTable {
	if r == nil {
		return new(networkTable)
	}
	return r.catalog.table.Load()
}

func (r *Registry) serviceTable() *serviceTable {
	if r == nil {
		return new(serviceTable)
	}
	return r.services.visible()
}

func (r *Registry) routes() []Route {
	if r == nil {
		return nil
	}
	return *r.gateways.routes.Load()
}
