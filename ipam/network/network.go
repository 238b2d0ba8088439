package network

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
)

var (
	// ErrNotFound means that no network has the name or ID.
	ErrNotFound = errors.New("no such network")
	// ErrRemoved means that a user has removed the network. See [Registry.Check].
	ErrRemoved = errors.New("the network was removed")
	// ErrConflict means that a network shares its name or a part of its subnets with another network.
	ErrConflict = errors.New("conflicting networks")
	// ErrInUse means that a network still has members, or that a subnet has allocated addresses.
	ErrInUse = errors.New("in use")
)

// Network is a named network. Its fields never change.
type Network struct {
	// ID distinguishes networks that have had the same name. It is 12 random hexadecimal digits.
	ID string `json:"id"`
	// Name is a DNS label in lower case. It may contain underscores, as Compose project names do.
	Name string `json:"name"`
	// Subnet is the IPv4 subnet.
	Subnet netip.Prefix `json:"subnet"`
	// Subnet6 is the IPv6 subnet. It is zero if the network was created without IPv6, or in an IPv6
	// range that has room for only one subnet.
	Subnet6 netip.Prefix `json:"subnet6,omitzero"`
}

// String returns the name, the ID and the IPv4 subnet.
func (n Network) String() string { return fmt.Sprintf("%s (%s, %s)", n.Name, n.ID, n.Subnet) }

// Contains reports whether addr is in one of the network's subnets.
func (n Network) Contains(addr netip.Addr) bool {
	return n.Subnet.Contains(addr) || n.Subnet6.Contains(addr)
}

// Qualify returns the full DNS name, with a trailing dot, under which a member's name is
// registered. For the network shop and the domain weave.local, "db" and "db.weave.local" both
// become "db.shop.weave.local.". A name outside the domain only gets the trailing dot.
func (n Network) Qualify(name, domain string) string {
	name, domain = strings.TrimSuffix(name, "."), "."+strings.ToLower(strings.Trim(domain, "."))
	if !strings.Contains(name, ".") {
		name += domain
	}
	if lower := strings.ToLower(name); !strings.HasSuffix(lower, domain) || strings.HasSuffix(lower, "."+n.Name+domain) {
		return name + "."
	}
	return name[:max(0, len(name)-len(domain))] + "." + n.Name + domain + "."
}

// clashes reports whether two different networks share their name or any address.
func (n Network) clashes(other Network) bool {
	return n.ID != other.ID && (n.Name == other.Name || n.Subnet.Overlaps(other.Subnet) || n.Subnet6.Overlaps(other.Subnet6))
}

var idPattern = regexp.MustCompile(`^[0-9a-f]{12}$`)

// isLabel reports whether s is a DNS label in lower case, in which underscores count as hyphens. It is no
// regular expression because it runs for each backend whenever the record of a peer changes.
func isLabel(s string) bool {
	for i, c := range []byte(s) {
		inner := i > 0 && i < len(s)-1
		if !('a' <= c && c <= 'z' || '0' <= c && c <= '9' || inner && (c == '-' || c == '_')) {
			return false
		}
	}
	return len(s) > 0 && len(s) <= 63
}

// normalize returns a name or an ID in the form in which it is stored.
func normalize(name string) string { return strings.ToLower(strings.TrimSpace(name)) }

// checkRequest validates the fields that the caller of Create sets. The subnets may be zero.
func (n Network) checkRequest() error {
	v4, v6 := n.Subnet, n.Subnet6
	switch {
	case !isLabel(n.Name):
		return fmt.Errorf("invalid name %q; use up to 63 letters, digits, hyphens and underscores, with a letter or digit at each end", n.Name)
	case v4.IsValid() && (!v4.Addr().Is4() || v4 != v4.Masked() || v4.Bits() > 30):
		return fmt.Errorf("invalid subnet %s; use an IPv4 prefix of at most 30 bits, without host bits", v4)
	case v6.IsValid() && (!v6.Addr().Is6() || v6 != v6.Masked() || v6.Bits() > subnetBits6):
		return fmt.Errorf("invalid subnet %s; use an IPv6 prefix of at most %d bits, without host bits", v6, subnetBits6)
	}
	return nil
}

// check validates a record from another peer or from the store.
func (n Network) check() error {
	if !idPattern.MatchString(n.ID) || !n.Subnet.IsValid() {
		return fmt.Errorf("invalid network %q: no valid ID or subnet", n.Name)
	}
	return n.checkRequest()
}

func byName(a, b Network) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) }
