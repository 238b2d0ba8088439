package host

import (
	"net"
	"net/netip"
	"slices"
)

// localRanges are the address ranges not routed on the internet: RFC 1122, 1918, 3927 and 6598 for IPv4, RFC 4193 and 4291 for
// IPv6.
var localRanges = []netip.Prefix{
	netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"), netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("::1/128"), netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"),
}

// DNSClients returns the subnets from which the DNS server forwards queries by default: private
// networks, the overlay's range and this host's addresses. A resolver that is open to the internet
// can be abused for amplification attacks.
func DNSClients(overlay netip.Prefix) []netip.Prefix {
	list := slices.Clone(localRanges)
	if overlay.IsValid() {
		list = append(list, overlay)
	}
	own, _ := net.InterfaceAddrs() // after an error, queries from the host to its public address are refused
	for _, a := range own {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			list = append(list, netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
		}
	}
	return list
}
