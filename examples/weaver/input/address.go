package input

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// notUnicast are the ranges without unicast addresses that containers could use.
var notUnicast = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("224.0.0.0/4"),
	netip.MustParsePrefix("::/8"), netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("ff00::/8"),
}

// checkUnicast returns an error for ranges and addresses that containers cannot have.
func checkUnicast(p netip.Prefix) error {
	for _, r := range notUnicast {
		if r.Overlaps(p) {
			return fmt.Errorf("%s is not usable for hosts: it overlaps %s", p, r)
		}
	}
	return nil
}

// smallestSubnet is the longest prefix of a subnet that has host addresses besides those of the network and of broadcast.
const smallestSubnet = 30

// Subnet parses an IPv4 subnet for address allocation.
func Subnet(s string) (netip.Prefix, error) {
	s = Trim(s)
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil || !p.Addr().Is4():
		return netip.Prefix{}, fmt.Errorf("invalid IPv4 CIDR %q (example: 10.32.0.0/12)", s)
	case p != p.Masked():
		return netip.Prefix{}, fmt.Errorf("%s has host bits set; did you mean %s?", p, p.Masked())
	case p.Bits() > smallestSubnet:
		return netip.Prefix{}, fmt.Errorf("%s is too small: the prefix length must be at most %d", p, smallestSubnet)
	}
	return p, checkUnicast(p)
}

// smallestSubnet6 is the longest prefix that leaves room for a peer name and a number.
const smallestSubnet6 = 64

// AnySubnet is like [Subnet], but also accepts an IPv6 subnet.
func AnySubnet(s string) (netip.Prefix, error) {
	if s = Trim(s); !strings.Contains(s, ":") {
		return Subnet(s)
	}
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil:
		return netip.Prefix{}, fmt.Errorf("invalid IPv6 CIDR %q (example: fd12:3456:789a::/64)", s)
	case p != p.Masked():
		return netip.Prefix{}, fmt.Errorf("%s has host bits set; did you mean %s?", p, p.Masked())
	case p.Bits() > smallestSubnet6:
		return netip.Prefix{}, fmt.Errorf("%s is too small: the prefix length must be at most %d", p, smallestSubnet6)
	}
	return p, checkUnicast(p)
}

// AnyAddress is like [Address], but also accepts an IPv6 address.
func AnyAddress(s string, subnet netip.Prefix) (netip.Prefix, error) {
	if s = Trim(s); !strings.Contains(s, ":") {
		return Address(s, subnet)
	}
	p, err := netip.ParsePrefix(s)
	if addr, bare := Addr(s); bare == nil && subnet.Contains(addr) {
		p, err = netip.PrefixFrom(addr, subnet.Bits()), nil
	}
	switch {
	case err != nil:
		return netip.Prefix{}, fmt.Errorf("invalid address %q: want an IPv6 address with a prefix length, such as fd12:3456:789a::5/64", s)
	case p.Bits() < p.Addr().BitLen()-1 && p == p.Masked():
		return netip.Prefix{}, fmt.Errorf("%s is a network address, not a host address", p)
	}
	return p, checkUnicast(netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
}

// Network parses a CIDR or a single IP address, and returns it as a masked prefix.
func Network(s string) (netip.Prefix, error) {
	s = Trim(s)
	if addr, err := Addr(s); err == nil && addr.Zone() == "" {
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return p, fmt.Errorf("invalid CIDR or IP address %q", s)
	}
	return p.Masked(), nil
}

// Addr parses an IP address, optionally in brackets.
func Addr(s string) (netip.Addr, error) {
	s = Trim(s)
	inner, open := strings.CutPrefix(s, "[")
	inner, closed := strings.CutSuffix(inner, "]")
	addr, err := netip.ParseAddr(inner)
	if err != nil || open != closed {
		return netip.Addr{}, fmt.Errorf("invalid IP address %q", s)
	}
	return addr.Unmap(), nil
}

// Address parses a container's IPv4 address. The prefix length may be omitted if the address is in
// subnet, in which case the subnet's prefix length is used.
func Address(s string, subnet netip.Prefix) (netip.Prefix, error) {
	s = Trim(s)
	p, err := netip.ParsePrefix(s)
	if addr, bare := netip.ParseAddr(s); bare == nil && subnet.Contains(addr) {
		p, err = netip.PrefixFrom(addr, subnet.Bits()), nil
	}
	if err != nil || !p.Addr().Is4() {
		return netip.Prefix{}, fmt.Errorf("invalid address %q: want an IPv4 address with a prefix length, such as 10.32.0.5/12", s)
	}
	return p, CheckAddress(p)
}

// CheckAddress returns an error for IPv4 addresses that a container cannot have, including the network and the broadcast address
// of a subnet. It accepts other address families, which the allocator checks.
func CheckAddress(p netip.Prefix) error {
	if !p.IsValid() || !p.Addr().Is4() {
		return nil
	}
	if p.Bits() <= smallestSubnet && (p.Addr() == p.Masked().Addr() || !p.Contains(p.Addr().Next())) {
		return fmt.Errorf("%s is a network or broadcast address, not a host address", p)
	}
	return checkUnicast(netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
}

// AddrPort parses an IP address with an optional port. If the port is omitted, the port argument is
// used.
func AddrPort(s string, port uint16) (netip.AddrPort, error) {
	s = Trim(s)
	if ap, err := netip.ParseAddrPort(s); err == nil {
		return ap, nil
	}
	if addr, err := Addr(s); err == nil {
		return netip.AddrPortFrom(addr, port), nil
	}
	return netip.AddrPort{}, fmt.Errorf("invalid IP address or port %q (example: 0.0.0.0:%d)", s, port)
}

// CheckPeerName returns an error if the name is a multicast MAC address. The peer's name is the MAC address of the bridge, which
// must be a unicast address.
func CheckPeerName(name peer.Name) error {
	if name.Bytes()[0]&1 != 0 {
		return fmt.Errorf("%s is a multicast address; the first byte of a peer name must be even", name)
	}
	return nil
}

// PeerName parses a peer name in any common MAC address notation.
func PeerName(s string) (peer.Name, error) {
	s = Trim(s)
	if mac, err := net.ParseMAC(s); err == nil && len(mac) == peer.NameSize {
		s = mac.String()
	}
	name, err := peer.Parse(s)
	if err != nil {
		return 0, err
	}
	return name, CheckPeerName(name)
}

// Target parses a peer's address, given as host or host:port. In the result, host names are in
// lower case, and an IPv6 address has brackets only if a port follows.
func Target(s string) (string, error) {
	target := Trim(s)
	if !strings.Contains(target, "%") { // the zone of an IPv6 address is the name of an interface, in which case matters
		target = strings.ToLower(target)
	}
	if addr, err := Addr(target); err == nil {
		target = addr.String()
	}
	if err := mesh.CheckTarget(target); err != nil {
		return "", err
	}
	host := target
	if h, _, err := net.SplitHostPort(target); err == nil {
		host = h
	}
	if addr, err := netip.ParseAddr(host); err == nil && (addr.IsMulticast() || addr.IsUnspecified()) {
		return "", fmt.Errorf("invalid peer address %q: not a unicast address", target)
	}
	return target, nil
}

// HostPort parses a listen address: host:port, where host is optional.
func HostPort(s string) (string, error) {
	s = Trim(s)
	if _, _, err := net.SplitHostPort(s); err != nil {
		return "", fmt.Errorf("invalid address %q: want host:port", s)
	}
	return s, nil
}
