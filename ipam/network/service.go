package network

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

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

func (s Service) key() serviceKey { return serviceKey{s.Name, s.Subnet} }

func (k serviceKey) compare(other serviceKey) int {
	if k.name != other.name {
		return strings.Compare(k.name, other.name)
	}
	return k.subnet.Compare(other.subnet)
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

func (b Backend) key() serviceKey { return keyOf(b.Service, b.Addr) }
func (b Backend) invalid() bool   { return b.key().check() != nil }

func (b Backend) compare(other Backend) int {
	if order := b.Addr.Addr().Compare(other.Addr.Addr()); order != 0 {
		return order
	}
	return cmp.Or(strings.Compare(b.Service, other.Service), cmp.Compare(b.Addr.Bits(), other.Addr.Bits()), trueFirst(b.NotReady, other.NotReady))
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

func rankBackend(b Backend, host presence.State) int {
	switch {
	case b.NotReady:
		return rankNotReady
	case !host.Answers():
		return rankSuspect
	case host == presence.Detached:
		return rankDetached
	}
	return rankReady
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
