// Package publicaddr tells the addresses of the public internet from private and special-purpose addresses.
package publicaddr

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// specialPurpose lists the addresses that are not part of the public internet. It covers every entry of IANA's two
// special-purpose address registries, including the entries that are globally reachable, because those are anycast
// services that may be close to the host.
var specialPurpose = parsePrefixes(
	"0.0.0.0/8",        // this network
	"10.0.0.0/8",       // private use
	"100.64.0.0/10",    // carrier-grade NAT
	"127.0.0.0/8",      // loopback
	"168.63.129.16/32", // not in the registry: the platform services of an Azure host
	"169.254.0.0/16",   // link-local, with the metadata services of most clouds
	"172.16.0.0/12",    // private use
	"192.0.0.0/24",     // IETF protocol assignments
	"192.0.2.0/24",     // documentation
	"192.31.196.0/24",  // AS112
	"192.52.193.0/24",  // AMT relays
	"192.88.99.0/24",   // 6to4 and 6a44 relays
	"192.168.0.0/16",   // private use
	"192.175.48.0/24",  // AS112
	"198.18.0.0/15",    // benchmarking
	"198.51.100.0/24",  // documentation
	"203.0.113.0/24",   // documentation
	"224.0.0.0/3",      // multicast, reserved and broadcast

	// Everything outside 2000::/3, which includes unique local addresses, and the IPv4-mapped, IPv4-compatible
	// and NAT64 forms of IPv4 addresses.
	"::/3", "4000::/2", "8000::/1",
	"2001::/23",         // IETF protocol assignments, with Teredo
	"2001:db8::/32",     // documentation
	"2002::/16",         // 6to4
	"2620:4f:8000::/48", // AS112
	"3fff::/20",         // documentation
)

func parsePrefixes(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}

// Contains reports whether an address is outside all private and special-purpose ranges.
func Contains(addr netip.Addr) bool { return public.Contains(addr) }

var public = Except(nil)

// Except returns the addresses of the public internet that are in none of the excluded prefixes. It ignores invalid prefixes.
func Except(excluded []netip.Prefix) (spans acl.Spans) {
	var holes []acl.Span
	for _, p := range slices.Concat(specialPurpose, excluded) {
		if p.IsValid() {
			holes = append(holes, acl.SpanOf(p))
		}
	}
	slices.SortFunc(holes, func(a, b acl.Span) int { return a.First.Compare(b.First) })
	// Each family starts and ends with a special range, so the result consists of the gaps between the holes.
	end := holes[0].Last
	for _, hole := range holes[1:] {
		if next := end.Next(); next.IsValid() && next.Less(hole.First) {
			spans = append(spans, acl.Span{First: next, Last: hole.First.Prev()})
		}
		if end.Less(hole.Last) {
			end = hole.Last
		}
	}
	return spans
}
