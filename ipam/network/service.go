package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Backend is an address that accepts the connections of a service.
type Backend struct {
	// Service is the service's full DNS name. In a named network, it comes from [Network.Qualify].
	Service string `json:"service"`
	// Addr is the backend's address, with the prefix length of its subnet.
	Addr netip.Prefix `json:"addr"`
	// NotReady means that the backend is starting, stopping or unhealthy. It then gets new connections
	// only if the service has no other backend.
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
	// Addrs are the virtual addresses, and DNS returns the first. The list is empty until an address has
	// been allocated. It has several if both sides of a partition have allocated an address.
	Addrs []netip.Addr `json:"addrs"`
	// Backends are the sorted addresses that get new connections.
	Backends []netip.Addr `json:"backends"`
	// Standby are the other backends: those that are not ready, and those on suspect peers.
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

// table returns the current snapshot.
func (r *Registry) table() serviceTable {
	if r == nil || r.services.Load() == nil {
		return serviceTable{}
	}
	return *r.services.Load()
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

// virtual returns the virtual IPv4 addresses of all services.
func (t serviceTable) virtual() (list []netip.Prefix) {
	for _, s := range t.list {
		for _, addr := range s.Addrs {
			if addr.Is4() {
				list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
			}
		}
	}
	return list
}

// Services returns the services of all peers, sorted by name and subnet.
func (r *Registry) Services() []Service { return slices.Clone(r.table().list) }

// ServiceOf returns the service that has addr as a virtual address or as a backend. It does not block.
func (r *Registry) ServiceOf(addr netip.Addr) (Service, bool) {
	if s := r.table().byAddr[addr]; s != nil {
		return *s, true
	}
	return Service{}, false
}

// SetBackends replaces this peer's backends, and announces them to all peers. It ignores backends for
// which [Registry.ServiceAddr] would reject the name or the subnet. After a restart, call it before the
// bus runs, so that other peers see no gap. It does not wait for the disk or for other peers.
func (r *Registry) SetBackends(backends []Backend) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(backends, r.backends) {
		return
	}
	r.backends = slices.Clone(backends)
	r.own.Backends = slices.DeleteFunc(slices.Clone(backends), Backend.invalid)
	for _, b := range r.own.Backends {
		delete(r.wanted, b.key())
	}
	r.noteBackends(r.own.Backends)
	r.announce()
}

func (b Backend) key() serviceKey { return keyOf(b.Service, b.Addr) }
func (b Backend) invalid() bool   { return b.key().check() != nil }

// WithServices returns a table in which the name of a service has the virtual address instead of the
// backends' addresses. That applies to the services in the subnets of the client's addresses. Use it only
// for a client whose connections are translated, and pass the result to [Registry.View].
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
	for _, s := range v.registry.table().byName[keyOf(name, netip.Prefix{}).name] {
		if !v.uses(*s) {
			continue
		}
		// A service keeps its address after its last backend has gone, but must not hide ordinary records.
		if len(s.Backends) > 0 || !recorded {
			addrs, ok = append(slices.DeleteFunc(addrs, s.Subnet.Contains), s.Addrs[0]), true
		}
	}
	return addrs, ok
}

// uses reports whether the client translates the virtual address of a service.
func (v serviceNames) uses(s Service) bool {
	return len(s.Addrs) > 0 && slices.ContainsFunc(v.client, func(p netip.Prefix) bool { return p.Masked() == s.Subnet })
}

// isVacant reports whether addr is the virtual address of a service without backends.
func (r *Registry) isVacant(addr netip.Addr) bool {
	s, ok := r.ServiceOf(addr)
	return ok && len(s.Backends) == 0 && slices.Contains(s.Addrs, addr)
}
