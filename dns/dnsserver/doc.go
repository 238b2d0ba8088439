// Package dnsserver answers DNS queries over UDP and TCP from a [Zone], usually a dns.Table, and
// forwards all other queries to upstream resolvers.
//
//	sockets, err := dnsserver.Listen(":53")
//	server, err := dnsserver.New(dnsserver.Config{Sockets: sockets, Zone: table, Ranges: overlay, HostResolvers: true})
//	go server.Run(ctx)
//
// Package [github.com/overweave/overweave/dns] begins with a complete program.
//
// [Listen] binds the sockets up front, so a port conflict is reported before the server starts. For
// addresses that appear and disappear, use [Config.Addresses] and [Server.Rebind] instead.
//
// # Who gets answers
//
// On a wildcard address, such as ":53", "0.0.0.0:53" or "[::]:53", the server refuses strangers by default.
// It is therefore not an open resolver, and does not reveal the zone to the Internet or to a LAN such as a
// hotel's. A stranger is a client whose source address is not in this list:
//
//   - loopback addresses, and the addresses of the host's interfaces, which are at most 5 seconds out of date
//   - [Config.Ranges], and the ranges of an [AuthoritativeZone]
//
// [Config.Allow] and [Config.AllowClient] replace the list for forwarding, and also admit their clients to
// the zone. [Config.AllowZone] decides which of the remaining clients may use the zone.
//
// On a specific address, such as "10.32.0.1:53", the server answers every client by default. If other
// machines can reach that address, set AllowClient.
//
// On Linux, a wildcard socket sends each response from the address that the query was sent to. On macOS
// and Windows, the system selects the source address, so bind each address of a multi-homed host.
//
// # Local answers
//
// The zone answers queries for names in its domain, and reverse lookups for its addresses. A
// single-label name is looked up with the domain appended. If the zone does not have that name, an
// address query gets NXDOMAIN, and any other query is forwarded because the label may be a top-level
// domain. DS queries belong to the parent zone and are forwarded, except for an alias.
//
// A [Zone] provides A, AAAA and PTR records. To serve further types, such as SRV and TXT, implement
// [RecordZone].
//
// # Aliases
//
// A query of any type for a name with a [CNAME] gets that record, followed by the records of its target.
// Queries for the types CNAME and ANY get only the alias. If the target does not exist, the response has
// the alias and the code NXDOMAIN. A loop, or a chain of more than 8 aliases in the zone, gets SERVFAIL.
//
// Stub resolvers do not follow aliases, so the server also resolves a target outside the zone. An alias
// never gives a client more than a query for its target would:
//
//   - A target in the zone is looked up in the client's view.
//   - [Config.Screen] judges an outside target, and learns the records under the target's name. If it
//     denies the target, the client gets the alias and NXDOMAIN.
//   - A client that may use only the zone gets the alias without the records of an outside target.
//     So does a query that does not ask for recursion.
//
// # Forwarding
//
// Queries and responses are forwarded unchanged, over the transport that the client used, and each
// query has a random ID and a random source port. The server tries the upstreams in order, and moves on
// when an upstream fails or has been silent for a second. It never forwards to its own addresses.
//
//   - A response with records is returned immediately, and so is a truncated response.
//   - A negative response is returned once all earlier upstreams have responded, or after half of
//     the timeout. An earlier upstream may serve a private zone that the later upstreams lack. The same
//     holds for BADVERS and BADCOOKIE, which ask the client to change its query.
//   - SERVFAIL, REFUSED, referrals and similar errors are returned only if there is no better response.
//   - An upstream that rejects EDNS is asked again without EDNS.
//   - A datagram that is cut short or too long for the client gets the TC flag and keeps its complete
//     records. An error without a question gets the question back.
//   - An upstream moves to the end of the list for a minute if it misses three queries in a row, and
//     also a probe for the name "localhost". A domain that is down therefore does not affect the order.
//   - Upstreams that do not respond over UDP are tried over TCP as a last resort.
//
// # Cache
//
// The server caches the responses of the first upstream until their lowest TTL expires, and for at most
// a minute. A negative response is cached only if it has an SOA record (RFC 2308), and for at most 15
// seconds. Failures and truncated responses are never cached. A cached response has the remaining TTLs,
// its addresses in random order, and no AA flag.
//
// Two queries share a response only if they have the same upstream, view, transport, flags and EDNS
// size; see [Config.View]. A query bypasses the cache if it is signed, does not ask for recursion, or has
// an EDNS option such as the client's subnet. A query with a cookie bypasses the cache only if the
// upstream supports cookies. [Config.CacheSize] limits or disables the cache.
//
// # Limits
//
// The goroutine that reads a query also answers it from the zone or from the cache. There is one such
// goroutine for each UDP socket, and one for each TCP connection. The queries of a connection are
// answered in any order, and up to 32 of them wait for upstreams at a time.
//
// At most [Config.MaxForwards] queries wait for upstreams; further queries are dropped over UDP and
// get SERVFAIL over TCP. Connections beyond [Config.MaxConns] are closed. A single workload may use
// all of a limit. When a limit is reached, a client that has less than its fair share displaces
// the oldest query, connection or cache entry of the largest workload in the largest network.
// [Config.Tenant] assigns clients to workloads and networks, and [Server.Overloads] names the
// workloads that have exceeded their shares.
//
// Identical concurrent queries share one upstream request. This also breaks forwarding loops between
// servers that list each other as upstreams.
//
// The differences from Weave Net are described in [the DNS protocol].
//
// [the DNS protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-dns.md
package dnsserver
