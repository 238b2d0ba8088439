package network

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// Backend is an address that accepts the connections of a service.
type Backend struct {
	// Service is the service's full DNS name. In a named network, it comes from [Network.Qualify].
	Service string `json:"service"`
	// Addr is the backend's address, with the prefix length of its subnet.
	Addr netip.Prefix `json:"addr"`
	// NotReady means that the backend is starting, stopping or unhealthy. It then gets new
	// connections only if the service has no ready backend.
	NotReady bool `json:"notReady,omitempty"`
}

// Service is a DNS name with a virtual address in one subnet. A name whose backends have addresses of
// both IP families is two Services. The slices are shared, and must not be modified.
type Service struct {
	// Name is the full DNS name, in lower case and without the trailing dot.
	Name string `json:"name"`
	// Network is the name of the named network, or empty in the default network.
	Network string `json:"network,omitempty"`
	// Subnet contains the virtual address, the backends and the clients.
	Subnet netip.Prefix `json:"subnet"`
	// Addrs are the virtual addresses. DNS returns the first address. The list is empty until an
	// address has been allocated, and has several addresses if both sides of a partition have
	// allocated one.
	Addrs []netip.Addr `json:"addrs"`
	// Backends are the sorted addresses that get new connections.
	Backends []netip.Addr `json:"backends"`
	// Standby are the backends that get no new connections, because they are not ready or their
	// peers are suspect (see [New]).
	Standby []netip.Addr `json:"standby,omitempty"`
}

// serviceKey identifies a Service.
type serviceKey struct {
	name   string
	subnet netip.Prefix
}

func keyOf(name string, addr netip.Prefix) serviceKey {
	return serviceKey{strings.TrimSuffix(normalize(name), "."), addr.Masked()}
}

// check returns an error unless a service can have the name and the subnet.
func (k serviceKey) check() error {
	const maxName = 253 // RFC 1035
	valid := len(k.name) <= maxName
	for label := range strings.SplitSeq(k.name, ".") {
		valid = valid && isLabel(label)
	}
	switch {
	case !valid:
		return fmt.Errorf("invalid service name %q; use letters, digits, hyphens and underscores", k.name)
	case !k.subnet.IsValid() || k.subnet.Bits() > 30 && k.subnet.Addr().Is4() || k.subnet.Bits() > subnetBits6:
		return fmt.Errorf("service %s: subnet %s is too small; it needs a /30 or, for IPv6, a /64", k.name, k.subnet)
	}
	return nil
}

func (s Service) equal(t Service) bool {
	return s.Name == t.Name && s.Network == t.Network && s.Subnet == t.Subnet &&
		slices.Equal(s.Addrs, t.Addrs) && slices.Equal(s.Backends, t.Backends) && slices.Equal(s.Standby, t.Standby)
}

// serviceTable is an immutable snapshot of the services.
type serviceTable struct {
	list   []Service // sorted by name and subnet
	byName map[string][]*Service
	byAddr map[netip.Addr]*Service // by virtual address and by backend
	// held has the services whose IPv4 address some peer holds. The value is false if that peer has left the mesh.
	held map[serviceKey]bool
	// hosts has the peer of each backend.
	hosts map[netip.Addr]peer.Name
	// ready has the services whose Backends are ready, and are not on suspect peers.
	ready map[serviceKey]bool
	// unclaimed has the virtual addresses that have lost their holder; see unclaimed.go.
	unclaimed map[netip.Addr]heldAddr
}

func newServiceTable(list []Service) *serviceTable {
	t := &serviceTable{list: list, byName: make(map[string][]*Service, len(list)), byAddr: make(map[netip.Addr]*Service, 2*len(list))}
	for i := range list {
		s := &list[i]
		t.byName[s.Name] = append(t.byName[s.Name], s)
		for _, addr := range slices.Concat(s.Backends, s.Standby) {
			t.byAddr[addr] = s
		}
	}
	for i := range list { // a virtual address takes precedence over an outdated backend
		for _, addr := range list[i].Addrs {
			t.byAddr[addr] = &list[i]
		}
	}
	return t
}

// service returns a service, or the zero Service.
func (t serviceTable) service(k serviceKey) Service {
	for _, s := range t.byName[k.name] {
		if s.Subnet == k.subnet {
			return *s
		}
	}
	return Service{}
}

// isHeld reports whether some peer holds an IPv4 address for a service.
func (t serviceTable) isHeld(k serviceKey) bool {
	_, held := t.held[k]
	return held
}

// virtual returns the virtual IPv4 addresses of all services, including the unclaimed addresses.
func (t serviceTable) virtual() (list []netip.Prefix) {
	for _, s := range t.list {
		for _, addr := range s.Addrs {
			if addr.Is4() {
				list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
			}
		}
	}
	for _, addr := range slices.SortedFunc(maps.Keys(t.unclaimed), netip.Addr.Compare) {
		list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return list
}

// former returns the IPv4 addresses that a service had on holders that have left. Clients may know them.
func (t serviceTable) former(k serviceKey) []netip.Addr {
	addrs := slices.Clone(t.service(k).Addrs)
	for _, h := range t.unclaimed {
		if h.key() == k {
			addrs = append(addrs, h.Addr.Addr())
		}
	}
	return addrs
}

func (b Backend) key() serviceKey { return keyOf(b.Service, b.Addr) }
func (b Backend) invalid() bool   { return b.key().check() != nil }

// servicesOf returns the set of services to which some backends belong.
func servicesOf(backends []Backend) map[serviceKey]bool {
	keys := make(map[serviceKey]bool, len(backends))
	for _, b := range backends {
		keys[b.key()] = true
	}
	return keys
}

// The ranks of backends. Only the backends with the best rank in their service get new connections, so
// a service never loses its last backend on suspicion.
const (
	rankReady    = iota
	rankDetached // it answers, but its health checks are out of date
	rankSuspect
	rankNotReady
	ranks
)

func rankBackend(b Backend, host standing) int {
	switch {
	case b.NotReady:
		return rankNotReady
	case host.isSuspect():
		return rankSuspect
	case host.state == presence.Detached:
		return rankDetached
	}
	return rankReady
}

// buildServices combines the records of all peers.
func buildServices(peers []peerState, networks *networkTable, old serviceTable) *serviceTable {
	type parts struct {
		addrs    []netip.Addr
		backends [ranks][]netip.Addr
	}
	all, held := make(map[serviceKey]*parts, len(old.list)), make(map[serviceKey]bool, len(old.held))
	of := func(k serviceKey) *parts {
		if all[k] == nil {
			all[k] = new(parts)
		}
		return all[k]
	}
	hosts := make(map[netip.Addr]peer.Name, len(old.hosts))
	ready := make(map[serviceKey]bool, len(old.ready))
	for _, p := range peers {
		for _, h := range p.Held {
			k := h.key()
			s := of(k) // a service exists even without backends
			s.addrs, held[k] = append(s.addrs, h.Addr.Addr()), held[k] || p.announcing
		}
		if p.state == presence.Gone {
			continue
		}
		for _, b := range p.Backends {
			s, rank := of(b.key()), rankBackend(b, p.standing)
			s.backends[rank] = append(s.backends[rank], b.Addr.Addr())
			if rank == rankReady {
				ready[b.key()] = true
			}

			// A workload that was recovered from a failed host is in the records of both hosts.
			if _, listed := hosts[b.Addr.Addr()]; !listed || rank == rankReady {
				hosts[b.Addr.Addr()] = p.name
			}
		}
	}
	keys := slices.SortedFunc(maps.Keys(all), func(a, b serviceKey) int {
		if a.name != b.name {
			return strings.Compare(a.name, b.name)
		}
		return a.subnet.Compare(b.subnet)
	})
	list := slices.Grow([]Service(nil), len(keys))
	for _, k := range keys {
		s, lists := Service{Name: k.name, Subnet: k.subnet, Addrs: sorted(all[k].addrs)}, all[k].backends[:]
		if n, _ := networks.containing(k.subnet.Addr()); n.Subnet == k.subnet || n.Subnet6 == k.subnet {
			s.Network = n.Name
		}
		if k.subnet.Addr().Is6() || len(s.Addrs) == 0 {
			s.Addrs = old.service(k).Addrs // in IPv4, the holder has left, and a peer with backends is about to take over
		}
		if k.subnet.Addr().Is6() && len(s.Addrs) == 0 {
			s.Addrs = []netip.Addr{k.candidate(0)}
		}
		if best := slices.IndexFunc(lists, func(list []netip.Addr) bool { return len(list) > 0 }); best >= 0 {
			s.Backends, s.Standby = sorted(lists[best]), sorted(slices.Concat(lists[best+1:]...))
		}
		list = append(list, s)
	}
	table := newServiceTable(list)
	table.held = held
	table.hosts = hosts
	table.ready = ready
	return table
}

// sorted sorts addresses in place, and removes duplicates.
func sorted(addrs []netip.Addr) []netip.Addr {
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Clip(slices.Compact(addrs))
}

// candidate returns one of a sequence of addresses in the subnet that follows from the name.
func (k serviceKey) candidate(i int) netip.Addr {
	hash, addr := sha256.Sum256(fmt.Appendf(nil, "%s %d", k.name, i)), k.subnet.Addr().AsSlice()
	for j, mask := range net.CIDRMask(k.subnet.Bits(), 8*len(addr)) {
		addr[j] |= hash[j] &^ mask
	}
	a, _ := netip.AddrFromSlice(addr)
	return a
}
