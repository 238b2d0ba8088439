package network

import (
	"net/netip"
	"slices"
)

// Names is a table of DNS records, such as a dns.Table.
type Names interface {
	// Domain returns the domain of all names.
	Domain() string
	// Lookup returns the addresses of a full name in a new slice, and whether the name exists.
	Lookup(name string) (addrs []netip.Addr, ok bool)
	// Reverse returns a full name of an address.
	Reverse(addr netip.Addr) (name string, ok bool)
}

// View returns the DNS records in table that one client may see. The result can serve as a
// dnsserver.Zone, and reflects later changes of the networks and of the table.
//
// memberships lists the client's addresses with their prefix lengths, or its subnets. For a prefix
// in a named network, the client sees the records with addresses in that network, and may leave out
// the network's label: "db.weave.local" finds "db.shop.weave.local". If a name exists in several of
// the client's networks, the first network in memberships wins. For any other prefix, the client
// sees the records with addresses in that prefix, unless they are in a named network. The zero
// prefix stands for the whole default network.
func (r *Registry) View(table Names, memberships ...netip.Prefix) Names {
	return view{Names: table, registry: r, memberships: memberships}
}

// Resolve returns the addresses that DNS gives a client for a full name. It applies [Registry.WithServices]
// and [Registry.View] to a snapshot, for programs that have the networks and services from a status report
// instead of a Registry. client lists the client's addresses with their prefix lengths.
func Resolve(table Names, networks []Network, services []Service, name string, client ...netip.Prefix) []netip.Addr {
	// A report does not say which networks have members. Each network counts as used, so that it
	// does not yield to a duplicate.
	entries := make([]entry, len(networks))
	for i, n := range networks {
		entries[i] = entry{Network: n, Users: users{1}}
	}

	r := snapshotRegistry(newNetworkTable(entries), newServiceTable(services))
	addrs, _ := r.View(r.WithServices(table, client...), client...).Lookup(name)
	return addrs
}

// snapshotRegistry returns a Registry that has only the parts that a view reads.
func snapshotRegistry(n *networkTable, s *serviceTable) *Registry {
	r := &Registry{catalog: new(catalog), services: &services{table: s}}
	r.catalog.table.Store(n)
	r.services.started.Store(true)
	return r
}

type view struct {
	Names
	registry    *Registry
	memberships []netip.Prefix
}

// network returns the named network that contains all of p.
func (v view) network(p netip.Prefix) (Network, bool) {
	n, ok := v.registry.Containing(p.Addr())
	return n, ok && (covers(n.Subnet, p) || covers(n.Subnet6, p))
}

// sees reports whether the client may see the records of an address.
func (v view) sees(table *networkTable, addr netip.Addr) bool {
	owner, named := table.containing(addr)
	return slices.ContainsFunc(v.memberships, func(p netip.Prefix) bool {
		if n, ok := v.network(p); ok || named {
			return ok && n.ID == owner.ID
		}
		return !p.IsValid() || p.Contains(addr)
	})
}

// onlySeen deletes the addresses that the client does not see. A name may have thousands of addresses,
// which are usually sorted, so onlySeen decides once for each run of addresses in the same subnet.
func (v view) onlySeen(addrs []netip.Addr) []netip.Addr {
	table := v.registry.networkTable()
	var run netip.Prefix
	var seen bool

	return slices.DeleteFunc(addrs, func(addr netip.Addr) bool {
		if run.Contains(addr) {
			return !seen
		}

		seen = v.sees(table, addr)
		run = v.uniformSubnet(table, addr)
		return !seen
	})
}

// uniformSubnet returns a subnet around addr that no network and no membership divides, or zero.
func (v view) uniformSubnet(table *networkTable, addr netip.Addr) netip.Prefix {
	if addr.Zone() != "" { // no prefix contains such an address, unlike its neighbours
		return netip.Prefix{}
	}

	bits := 0
	for _, length := range table.lengths {
		if length <= addr.BitLen() {
			bits = max(bits, length)
		}
	}
	for _, p := range v.memberships {
		if p.Addr().BitLen() == addr.BitLen() {
			bits = max(bits, p.Bits())
		}
	}
	return netip.PrefixFrom(addr, bits)
}

// Lookup decides what a name means to the client. The address of a service without backends is the last
// resort, because it only refuses connections.
func (v view) Lookup(name string) ([]netip.Addr, bool) {
	var vacant []netip.Addr
	usable := func(addrs []netip.Addr) bool {
		if slices.ContainsFunc(addrs, func(a netip.Addr) bool { return !v.isVacant(a) }) {
			return true
		}
		if len(vacant) == 0 {
			vacant = addrs
		}
		return false
	}
	for _, p := range v.memberships {
		if n, ok := v.network(p); ok {
			addrs, _ := v.Names.Lookup(n.Qualify(name, v.Domain()))
			if addrs = slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !n.Contains(a) }); usable(addrs) {
				return addrs, true
			}
		}
	}
	addrs, ok := v.Names.Lookup(name)
	if len(addrs)+len(vacant) == 0 {
		return nil, ok // the name may have names below it
	}
	if addrs = v.onlySeen(addrs); !usable(addrs) {
		addrs = vacant
	}
	return addrs, len(addrs) > 0
}

func (v view) Reverse(addr netip.Addr) (string, bool) {
	if !v.sees(v.registry.networkTable(), addr) {
		return "", false
	}
	if s, _ := v.registry.ServiceOf(addr); slices.Contains(s.Addrs, addr) {
		return s.Name + ".", true
	}
	return v.Names.Reverse(addr)
}

// WithServices returns a view of table in which the name of a service resolves to its virtual
// address instead of the addresses of its backends. client lists the client's addresses with their
// prefix lengths, and only the services in those subnets are affected. Use it only for a client
// whose connections to virtual addresses are translated, and pass the result to [Registry.View].
func (r *Registry) WithServices(table Names, client ...netip.Prefix) Names {
	return serviceNames{Names: table, registry: r, client: client}
}

type serviceNames struct {
	Names
	registry *Registry
	client   []netip.Prefix
}

func (v serviceNames) Lookup(name string) ([]netip.Addr, bool) {
	addrs, ok := v.Names.Lookup(name)
	recorded := len(addrs) > 0
	v.registry.serviceTable().eachNamed(keyOf(name, netip.Prefix{}).name, func(s Service) {
		// A service keeps its address after its last backend has gone, but must not hide ordinary records.
		if v.uses(s) && (len(s.Backends) > 0 || !recorded) {
			addrs, ok = append(slices.DeleteFunc(addrs, s.Subnet.Contains), s.Addrs[0]), true
		}
	})
	return addrs, ok
}

// uses reports whether the client translates the virtual address of a service.
func (v serviceNames) uses(s Service) bool {
	return len(s.Addrs) > 0 && slices.ContainsFunc(v.client, func(p netip.Prefix) bool { return p.Masked() == s.Subnet })
}

// isVacant reports whether addr is the virtual address of a service without backends.
func (v view) isVacant(addr netip.Addr) bool {
	s, ok := v.registry.ServiceOf(addr)
	return ok && len(s.Backends) == 0 && slices.Contains(s.Addrs, addr)
}
