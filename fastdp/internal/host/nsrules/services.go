package nsrules

import (
	"iter"
	"net/netip"
	"slices"
)

// A Service is a virtual address with its backends, which have the same IP version. The slices
// must not be modified.
type Service struct {
	Virtual  netip.Addr
	Backends []netip.Addr
	// Distant lists further backends. They get no new connections, but unlike removed backends
	// they keep their UDP flows and their TCP handshakes.
	Distant []netip.Addr
}

func (s Service) exists() bool { return s.Virtual.IsValid() }

func (s Service) equal(other Service) bool {
	return s.Virtual == other.Virtual && slices.Equal(s.Backends, other.Backends) && slices.Equal(s.Distant, other.Distant)
}

// Services is an immutable set of services. The zero value is empty.
//
// A set shares its memory with the sets from which it was derived. All namespaces can therefore
// refer to one set, and comparing two versions of a set costs only as much as their differences.
type Services struct {
	v4, v6 *branch
}

// ServicesOf returns the set for a map from virtual addresses to backends.
func ServicesOf(backends map[netip.Addr][]netip.Addr) (s Services) {
	for virtual, list := range backends {
		s = s.With(Service{Virtual: virtual, Backends: list})
	}
	return s
}

// Len returns the number of services.
func (s Services) Len() int { return s.v4.len() + s.v6.len() }

// Get returns the service with a virtual address, and reports whether there is one.
func (s Services) Get(virtual netip.Addr) (Service, bool) {
	b := *s.root(virtual)
	for depth := 0; b != nil && b.children != nil; depth++ {
		b = b.children[digit(virtual, depth)]
	}

	if b == nil || b.service.Virtual != virtual {
		return Service{}, false
	}
	return b.service, true
}

// With returns the set with a service added or replaced.
func (s Services) With(service Service) Services {
	if old, _ := s.Get(service.Virtual); old.equal(service) {
		return s
	}

	root := s.root(service.Virtual)
	*root = union(*root, &branch{service: service, size: 1, widest: len(service.Backends)}, 0)
	return s
}

// Without returns the set without the service that has a virtual address.
func (s Services) Without(virtual netip.Addr) Services {
	if _, exists := s.Get(virtual); exists {
		root := s.root(virtual)
		*root = (*root).without(virtual, 0)
	}
	return s
}

// Union returns the services of both sets. If both have an address, the service in other wins.
// For the sets of different subnets, the cost does not depend on their sizes.
func (s Services) Union(other Services) Services {
	return Services{union(s.v4, other.v4, 0), union(s.v6, other.v6, 0)}
}

// All yields the services in the order of their virtual addresses.
func (s Services) All() iter.Seq[Service] {
	return func(yield func(Service) bool) { _ = s.v4.walk(yield) && s.v6.walk(yield) }
}

// changes yields both versions of each service that differs in next. A missing version is zero.
func (s Services) changes(next Services) iter.Seq2[Service, Service] {
	return func(yield func(before, after Service) bool) {
		_ = compare(s.v4, next.v4, 0, yield) && compare(s.v6, next.v6, 0, yield)
	}
}

// Equal reports whether two sets have the same services.
func (s Services) Equal(other Services) bool {
	for range s.changes(other) {
		return false
	}
	return true
}

// sameRules is like Equal, but ignores the distant backends, which are not in the kernel's table.
func (s Services) sameRules(other Services) bool {
	for before, after := range s.changes(other) {
		if before.Virtual != after.Virtual || !slices.Equal(before.Backends, after.Backends) {
			return false
		}
	}
	return true
}

func (s *Services) root(virtual netip.Addr) **branch {
	if virtual.Is4() {
		return &s.v4
	}
	return &s.v6
}

// A branch is a node of a radix tree over the hexadecimal digits of the virtual addresses. It is
// never modified. An empty branch is nil, and a branch with only one service is a leaf.
type branch struct {
	service  Service      // of a leaf
	children *[16]*branch // nil in a leaf
	size     int          // the number of services
	widest   int          // the largest number of backends of one service
}

// digit returns a hexadecimal digit of an address, counted from the left.
func digit(addr netip.Addr, depth int) int {
	if addr.Is4() {
		depth += 24 // As16 puts the address last
	}

	b := addr.As16()[depth/2]
	if depth%2 == 0 {
		return int(b >> 4)
	}
	return int(b & 0xf)
}

// newBranch returns the branch with the given children.
func newBranch(children [16]*branch) *branch {
	b := &branch{children: &children}
	var last *branch
	for _, child := range children {
		if child != nil {
			b.size += child.size
			b.widest = max(b.widest, child.widest)
			last = child
		}
	}

	if b.size <= 1 {
		return last
	}
	return b
}

func (b *branch) len() int {
	if b == nil {
		return 0
	}
	return b.size
}

// split returns the parts of a branch for each value of the digit at its depth.
func (b *branch) split(depth int) (children [16]*branch) {
	switch {
	case b == nil:
	case b.children != nil:
		children = *b.children
	default:
		children[digit(b.service.Virtual, depth)] = b
	}
	return children
}

// sameAddress reports whether two leaves stand for the same place in the tree. Like the kernel, it
// ignores IPv6 zones.
func sameAddress(a, b *branch) bool {
	return a.size == 1 && b.size == 1 && a.service.Virtual.As16() == b.service.Virtual.As16()
}

func union(a, b *branch, depth int) *branch {
	if b == nil {
		return a
	}
	if a == nil || a == b || sameAddress(a, b) {
		return b
	}

	children := a.split(depth)
	for i, child := range b.split(depth) {
		children[i] = union(children[i], child, depth+1)
	}
	return newBranch(children)
}

// without removes a service that the branch has.
func (b *branch) without(virtual netip.Addr, depth int) *branch {
	if b.children == nil {
		return nil
	}

	children, i := *b.children, digit(virtual, depth)
	children[i] = children[i].without(virtual, depth+1)
	return newBranch(children)
}

// walk yields the services of a branch, and reports whether to continue.
func (b *branch) walk(yield func(Service) bool) bool {
	if b == nil {
		return true
	}
	if b.children == nil {
		return yield(b.service)
	}

	for _, child := range b.children {
		if !child.walk(yield) {
			return false
		}
	}
	return true
}

// compare yields the differences between two branches, and reports whether to continue.
func compare(a, b *branch, depth int, yield func(before, after Service) bool) bool {
	switch {
	case a == b:
		return true
	case a == nil:
		return b.walk(func(s Service) bool { return yield(Service{}, s) })
	case b == nil:
		return a.walk(func(s Service) bool { return yield(s, Service{}) })
	case sameAddress(a, b):
		return a.service.equal(b.service) || yield(a.service, b.service)
	}

	before, after := a.split(depth), b.split(depth)
	for i := range before {
		if !compare(before[i], after[i], depth+1, yield) {
			return false
		}
	}
	return true
}
