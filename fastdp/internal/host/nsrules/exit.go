package nsrules

import (
	"maps"
	"net/netip"
	"slices"
)

const dnsPort = 53

// siteLocal are the ranges in which a host or its site may have a DNS server.
var siteLocal = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"),
	netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"),
}

// dockerResolver is Docker's embedded DNS server, which forwards queries from the host's namespace.
var dockerResolver = netip.MustParsePrefix("127.0.0.11/32")

type verdict uint8

const (
	pass verdict = iota
	drop
	toGateway
)

// A redirect is the rule for the DNS queries for the servers in a subnet.
type redirect struct {
	servers netip.Prefix
	verdict verdict
	gateway netip.Addr // for toGateway
}

// redirects send the DNS queries of a client with an exit gateway to that gateway. Routes alone are
// not enough: a DNS server on the client's own host is reachable without a gateway, and would
// forward queries via the host's uplink. The first match wins. Both the nftables rules and the
// review of flows are derived from this list.
type redirects []redirect

func (list redirects) match(server netip.Addr) redirect {
	for _, r := range list {
		if r.servers.Contains(server) {
			return r
		}
	}
	return redirect{verdict: pass}
}

// redirects returns the redirects for the wanted routes, or nil if there is no exit gateway.
func (s *routeState) redirects() redirects {
	if !s.want.usesExit() {
		return nil
	}
	list := redirects{{servers: dockerResolver, verdict: drop}}
	for _, addr := range slices.SortedFunc(maps.Keys(s.links), netip.Addr.Compare) { // the client may be a DNS server itself
		list = append(list, redirect{servers: netip.PrefixFrom(addr, addr.BitLen()), verdict: pass})
	}
	// The host may have an address in each of the client's subnets, and those subnets need not be private.
	onLink := slices.Concat(s.want.lan, s.subnets)
	for _, route := range s.want.routes {
		if route.Prefix.Bits() > 0 && !slices.ContainsFunc(onLink, route.Prefix.Overlaps) {
			list = append(list, redirect{servers: route.Prefix, verdict: pass})
		}
	}
	for _, route := range s.want.routes {
		if route.Prefix.Bits() > 0 {
			continue
		}
		action := drop
		if route.Via.IsValid() {
			action = toGateway
		}
		for _, local := range slices.Concat(siteLocal, onLink) {
			if route.Prefix.Overlaps(local) {
				list = append(list, redirect{local, action, route.Via})
			}
		}
	}
	return list
}
