package userinput

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/peer"
)

// Subnet parses an IPv4 subnet for address allocation.
func Subnet(s string) (netip.Prefix, error) {
	s = input.Trim(s)
	p, err := netip.ParsePrefix(s)
	switch {
	case err != nil || !p.Addr().Is4():
		return netip.Prefix{}, fmt.Errorf("invalid IPv4 CIDR %q (example: 10.32.0.0/12)", s)
	case p != p.Masked():
		return netip.Prefix{}, fmt.Errorf("%s has host bits set; did you mean %s?", p, p.Masked())
	case p.Bits() > input.SmallestSubnet:
		return netip.Prefix{}, fmt.Errorf("%s is too small: the prefix length must be at most %d", p, input.SmallestSubnet)
	}
	return p, input.CheckUnicast(p)
}

// smallestSubnet6 is the longest prefix that leaves room for a peer name and a number.
const smallestSubnet6 = 64

// AnySubnet is like [Subnet], but also accepts an IPv6 subnet.
func AnySubnet(s string) (netip.Prefix, error) {
	s = input.Trim(s)
	if !strings.Contains(s, ":") {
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
	return p, input.CheckUnicast(p)
}

// AnyAddress is like [Address], but also accepts an IPv6 address.
func AnyAddress(s string, subnet netip.Prefix) (netip.Prefix, error) {
	s = input.Trim(s)
	if !strings.Contains(s, ":") {
		return Address(s, subnet)
	}

	p, err := netip.ParsePrefix(s)
	if addr, bare := input.Addr(s); bare == nil && subnet.Contains(addr) {
		p, err = netip.PrefixFrom(addr, subnet.Bits()), nil
	}
	switch {
	case err != nil:
		return netip.Prefix{}, fmt.Errorf("invalid address %q: want an IPv6 address with a prefix length, such as fd12:3456:789a::5/64", s)
	case p.Bits() < p.Addr().BitLen()-1 && p == p.Masked():
		return netip.Prefix{}, fmt.Errorf("%s is a network address, not a host address", p)
	}
	return p, input.CheckUnicast(netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
}

// Network parses a CIDR or a single IP address, and returns it as a masked prefix.
func Network(s string) (netip.Prefix, error) {
	s = input.Trim(s)
	if addr, err := input.Addr(s); err == nil && addr.Zone() == "" {
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return p, fmt.Errorf("invalid CIDR or IP address %q", s)
	}
	return p.Masked(), nil
}

// Address parses a container's IPv4 address. The prefix length may be omitted if the address is in
// subnet, in which case the subnet's prefix length is used.
func Address(s string, subnet netip.Prefix) (netip.Prefix, error) {
	s = input.Trim(s)
	p, err := netip.ParsePrefix(s)
	if addr, bare := netip.ParseAddr(s); bare == nil && subnet.Contains(addr) {
		p, err = netip.PrefixFrom(addr, subnet.Bits()), nil
	}
	if err != nil || !p.Addr().Is4() {
		return netip.Prefix{}, fmt.Errorf("invalid address %q: want an IPv4 address with a prefix length, such as 10.32.0.5/12", s)
	}
	return p, input.CheckAddress(p)
}

// AddrPort parses an IP address with an optional port. If the port is omitted, the port argument is
// used.
func AddrPort(s string, port uint16) (netip.AddrPort, error) {
	s = input.Trim(s)
	if ap, err := netip.ParseAddrPort(s); err == nil {
		return ap, nil
	}
	if addr, err := input.Addr(s); err == nil {
		return netip.AddrPortFrom(addr, port), nil
	}
	return netip.AddrPort{}, fmt.Errorf("invalid IP address or port %q (example: 0.0.0.0:%d)", s, port)
}

// PeerName parses a peer name in any common MAC address notation.
func PeerName(s string) (peer.Name, error) {
	s = input.Trim(s)
	if mac, err := net.ParseMAC(s); err == nil && len(mac) == peer.NameSize {
		s = mac.String()
	}
	name, err := peer.Parse(s)
	if err != nil {
		return 0, err
	}
	return name, input.CheckPeerName(name)
}

// HostPort parses a listen address: host:port, where host is optional.
func HostPort(s string) (string, error) {
	s = input.Trim(s)
	if _, _, err := net.SplitHostPort(s); err != nil {
		return "", fmt.Errorf("invalid address %q: want host:port", s)
	}
	return s, nil
}
