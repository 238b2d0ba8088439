package podmandns

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/miekg/dns"

	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/internal/format/hostresolver"
)

// rules select the servers that get the queries of a container.
type rules struct {
	resolver atomic.Pointer[netip.Addr] // the daemon's DNS server
	// hostServers are the servers that Podman lists if the user has not chosen any. The daemon's server takes
	// their place, because it has a cache, follows changes, and can reach a resolver on the host's loopback address.
	hostServers []netip.Addr
	// confined reports whether the container has outbound access rules, and returns the server for them.
	confined func() (server netip.Addr, restricted bool)
}

func (r *rules) respond(ctx context.Context, q *dnsrelay.Query) []byte {
	resolver := *r.resolver.Load()
	switch server, restricted := r.confined(); {
	case restricted: // only this server's answers open the addresses of outside names
		return q.Ask(ctx, cmp.Or(server, resolver))
	case q.Name == "" || q.IsTransfer():
		return q.Ask(ctx, q.Server)
	case slices.Contains(r.hostServers, q.Server), q.InDomain():
		return q.Ask(ctx, resolver)
	case q.Ambiguous():
		return overlayFirst(ctx, q, resolver)
	}
	return q.Ask(ctx, q.Server)
}

// overlayFirst passes a query to its original server unless the daemon has the name.
func overlayFirst(ctx context.Context, q *dnsrelay.Query, resolver netip.Addr) []byte {
	own := q.Ask(ctx, resolver)
	if dnsrelay.Rcode(own) == dns.RcodeSuccess {
		q.Claim()
		return own
	}
	other := q.Ask(ctx, q.Server)
	// After SERVFAIL the overlay may still have the name, so only a container in a bridge network can take its place.
	if dnsrelay.Rcode(other) != dns.RcodeSuccess || dnsrelay.Rcode(own) == dns.RcodeServerFailure && !q.IsLocal(other) {
		return own
	}
	return q.Screen(other)
}

// hostServers returns the value for rules.hostServers.
func hostServers() []netip.Addr {
	return defaultServers(hostresolver.Servers("/run/NetworkManager/no-stub-resolv.conf"))
}

// defaultServers returns the servers that Podman may list on a host with the given resolvers. A container
// cannot reach the host's loopback addresses, and Podman falls back to Google's servers if no others remain.
func defaultServers(resolvers []netip.Addr) (servers []netip.Addr) {
	for _, addr := range resolvers {
		if !addr.IsLoopback() {
			servers = append(servers, addr.WithZone(""))
		}
	}
	if !slices.ContainsFunc(servers, netip.Addr.Is4) {
		for _, text := range []string{"8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"} {
			servers = append(servers, netip.MustParseAddr(text))
		}
	}
	return servers
}
