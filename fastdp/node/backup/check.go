package backup

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"github.com/overweave/overweave/internal/format/input"
)

// maxNetworks is the limit of package ipam/network. It also bounds the search for overlaps.
const maxNetworks = 1024

var networkName = regexp.MustCompile(`^[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?$`)

// Check returns a [*FieldError] for the first value that is malformed or contradicts another value.
// It needs no node. Apply calls it, and also checks everything that Attach and AddRoute check.
//
// An export can fail the check if the cluster has a conflict, such as two networks with one name.
func (c Cluster) Check() error {
	k := &checker{cluster: c, networks: map[string]Network{}, seen: map[string]bool{}, users: map[netip.Addr]string{}}
	if c.Version != Version {
		k.fail("version", "unknown format version %d; this release reads version %d", c.Version, Version)
	}
	if len(c.Networks) > maxNetworks {
		k.fail("networks", "too many networks: %d (limit: %d)", len(c.Networks), maxNetworks)
	}
	if c.Range.IsValid() {
		k.subnet("range", c.Range, anyIPv4, input.SmallestSubnet)
	}
	if c.Range6.IsValid() {
		k.subnet("range6", c.Range6, anyIPv6, smallestSubnet6)
	}
	if k.err != nil {
		return k.err
	}

	for i, n := range c.Networks {
		k.network(fmt.Sprintf("networks[%d]", i), n, c.Networks[:i])
	}
	for i, h := range c.Hosts {
		k.host(fmt.Sprintf("hosts[%d]", i), h)
	}
	return k.err
}

const smallestSubnet6 = 64

var (
	anyIPv4 = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	anyIPv6 = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
)

// A checker remembers the values that it has seen, and the first error.
type checker struct {
	cluster  Cluster
	networks map[string]Network
	seen     map[string]bool       // see unique
	users    map[netip.Addr]string // describes the owner of each address
	err      error
}

func (k *checker) fail(path, format string, args ...any) {
	if k.err == nil {
		k.err = &FieldError{Path: path, Reason: fmt.Sprintf(format, args...)}
	}
}

// unique fails if an item has occurred before in a scope, which is empty for the whole cluster.
func (k *checker) unique(path, scope, item string) {
	key := scope + "/" + item
	if k.seen[key] {
		k.fail(path, "%s is listed twice", item)
	}
	k.seen[key] = true
}

func (k *checker) subnet(path string, p, within netip.Prefix, maxBits int) {
	switch {
	case !p.IsValid():
		k.fail(path, "missing subnet")
	case p != p.Masked():
		k.fail(path, "%s has host bits set; did you mean %s?", p, p.Masked())
	case !within.Contains(p.Addr()) || p.Bits() < within.Bits():
		k.fail(path, "%s is not in the range %s", p, within)
	case p.Bits() > maxBits:
		k.fail(path, "%s is too small; use a /%d or larger", p, maxBits)
	}
}

func (k *checker) network(path string, n Network, earlier []Network) {
	if !networkName.MatchString(n.Name) {
		k.fail(path+".name", "invalid network name %q; use up to 63 lower-case letters, digits, hyphens and underscores", n.Name)
	}
	k.unique(path+".name", "", "network "+n.Name)
	k.networks[n.Name] = n

	k.subnet(path+".subnet", n.Subnet, cmp.Or(k.cluster.Range, anyIPv4), input.SmallestSubnet)
	if n.Subnet6.IsValid() {
		k.subnet(path+".subnet6", n.Subnet6, anyIPv6, smallestSubnet6)
	}

	for _, other := range earlier {
		if n.Subnet.Overlaps(other.Subnet) {
			k.fail(path+".subnet", "%s overlaps network %s", n.Subnet, other.Name)
		}
		if n.Subnet6.Overlaps(other.Subnet6) {
			k.fail(path+".subnet6", "%s overlaps network %s", n.Subnet6, other.Name)
		}
	}
}

// lookup returns the network of the item at path. The default network is zero.
func (k *checker) lookup(path, name string) Network {
	n, listed := k.networks[name]
	if name != "" && !listed {
		k.fail(path+".network", "network %q is not listed under networks", name)
	}
	return n
}

func (k *checker) host(path string, h Host) {
	switch {
	case h.Peer != 0:
		k.unique(path+".peer", "", "peer "+h.Peer.String())
	case h.Nickname != "":
		k.unique(path+".nickname", "", "host "+h.Nickname)
	default:
		k.fail(path, "a host needs a nickname or a peer name")
	}

	for i, e := range h.Exposed {
		k.exposure(fmt.Sprintf("%s.exposed[%d]", path, i), h, e)
	}
	for i, r := range h.Routes {
		k.route(fmt.Sprintf("%s.routes[%d]", path, i), h, r)
	}
	for i, n := range h.Names {
		k.name(fmt.Sprintf("%s.names[%d]", path, i), h, n)
	}
	for i, w := range h.Workloads {
		k.workload(fmt.Sprintf("%s.workloads[%d]", path, i), h, w)
	}
}

func (k *checker) exposure(path string, h Host, e Exposure) {
	k.address(path+".address", e.Address, k.lookup(path, e.Network), "host "+h.String())
	if err := input.CheckAddress(e.Address); err != nil {
		k.fail(path+".address", "%v", err)
	}
	if e.Network == "" {
		k.unique(path+".address", h.String(), "address "+e.Address.String())
		if e.OpenPorts {
			k.fail(path+".openPorts", "a host's ports are always open to the default network")
		}
		return
	}

	k.unique(path+".network", h.String(), "the host's address in network "+e.Network)
	if !e.Address.Addr().Is4() {
		k.fail(path+".address", "%s is not an IPv4 address; in a named network, the host allocates its IPv6 address", e.Address)
	}
	if e.NoMasquerade {
		k.fail(path+".noMasquerade", "a host always masquerades a named network")
	}
}

func (k *checker) route(path string, h Host, r Route) {
	n := k.lookup(path, r.Network)
	k.subnet(path+".prefix", r.Prefix, r.Prefix, r.Prefix.Bits())
	k.unique(path+".prefix", h.String()+"/"+r.Network, "route "+r.Prefix.String())
	if r.Network != "" && r.Prefix.Addr().Is6() && !n.Subnet6.IsValid() {
		k.fail(path+".prefix", "network %s has no IPv6 subnet", r.Network)
	}

	if len(r.Closed) > 0 && r.Prefix.Bits() != 0 {
		k.fail(path+".closed", "only an exit route can have closed subnets")
	}
	for i, p := range r.Closed {
		k.subnet(fmt.Sprintf("%s.closed[%d]", path, i), p, r.Prefix, p.Bits())
	}
}

func (k *checker) name(path string, h Host, n Name) {
	k.hostName(path+".name", n.Name)
	if !n.Address.IsValid() || n.Address.Zone() != "" || n.Address.Is4In6() {
		k.fail(path+".address", "want an IPv4 address, or an IPv6 address without a zone")
	}

	full := strings.ToLower(strings.TrimSuffix(n.Name, "."))
	k.unique(path+".name", h.String()+"/"+n.Owner, fmt.Sprintf("name %s for %s", full, n.Address))
}

// address checks that an address belongs to a network, and has only one user.
func (k *checker) address(path string, p netip.Prefix, n Network, user string) {
	addr := p.Addr()
	if !p.IsValid() || addr.Is4In6() || addr.IsUnspecified() || addr.IsMulticast() || addr.IsLoopback() {
		k.fail(path, "invalid address %s; want a unicast address with a prefix length", p)
	}

	if n.Name == "" {
		for _, named := range k.cluster.Networks {
			if named.Subnet.Contains(addr) || named.Subnet6.Contains(addr) {
				k.fail(path, "%s is in network %s, which %s has not joined", p, named.Name, user)
			}
		}
	} else if p.Masked() != n.Subnet && p.Masked() != n.Subnet6 {
		k.fail(path, "%s is not in network %s, or has another prefix length", p, n.Name)
	}

	if other, used := k.users[addr]; used && other != user {
		k.fail(path, "%s is also the address of %s", addr, other)
	}
	k.users[addr] = user
}
