package dnsserver

import "net/netip"

// A Zone holds the records that a [Server] answers from. Its methods are called concurrently for
// every query and must not block.
//
// The zone in [Config.Zone] may also implement [RecordZone], [ReadyZone] and [AuthoritativeZone], and
// may have a Domain method as described at [Config.Domain]. A zone that [Config.View] returns may
// implement [RecordZone] and [GroupedZone].
type Zone interface {
	// Lookup returns the addresses of a fully qualified name. The name has a trailing dot,
	// lower-case ASCII letters and no escape sequences; its labels may contain any byte except a
	// dot. The result ok reports whether the name exists, even if it has no addresses. The server
	// may modify the slice.
	Lookup(name string) (addrs []netip.Addr, ok bool)
	// Reverse returns a fully qualified name for addr, in any case and without escape sequences.
	Reverse(addr netip.Addr) (name string, ok bool)
}

// A RecordZone is a [Zone] that also has records other than addresses, such as SRV, TXT or CNAME. To add
// such records to a dns.Table, embed the table in a struct, as the example does.
//
// A client that has a view (see [Config.View]) gets only the records of that view.
type RecordZone interface {
	Zone
	// Records returns the further records of a name in the domain. The name has the form described at
	// [Zone.Lookup]. The records get [Config.TTL]. The server does not modify the slice or its records.
	//
	// The result ok reports whether the name exists, even if it has no records. It must be true for a name
	// that only has names below it, such as "_tcp.weave.local.", because a resolver may take NXDOMAIN to
	// mean that those names do not exist either (RFC 8020). A name also exists if Lookup says so.
	//
	// The server never repairs or skips an invalid record. Queries for its name get SERVFAIL, and
	// [Config.Log] gets the reason, at most once a minute for each name. Address queries still work for
	// a name that has addresses and no CNAME.
	Records(name string) (records []Record, ok bool)
}

// A ReadyZone is a [Zone] that may still be loading. Until it is ready, a query for an unknown name
// waits for the name to appear. After five seconds the query gets SERVFAIL instead of NXDOMAIN, so
// that the client retries, or it is forwarded if [Config.Partial] is set.
type ReadyZone interface {
	Zone
	// Ready reports whether the zone has finished loading.
	Ready() bool
}

// An AuthoritativeZone is a [Zone] that knows which address ranges it is authoritative for. Its
// ranges are added to [Config.Ranges] and, unlike those, may change while the server runs.
type AuthoritativeZone interface {
	Zone
	// Authoritative reports whether a reverse lookup of addr, for which the zone has no name, gets
	// NXDOMAIN instead of being forwarded.
	Authoritative(addr netip.Addr) bool
}

// A GroupedZone is a client's view (see [Config.View]) that lets the client share cached upstream
// responses with a group of other clients. The members of a group can tell from the TTLs which names
// the group has looked up recently.
type GroupedZone interface {
	Zone
	// CacheGroup identifies the group. Clients share cached responses if their views return the same
	// string. The empty string is a group like any other, and does not include clients without a view.
	CacheGroup() string
}

// A DomainZone is a Zone that provides the default for [Config.Domain].
type DomainZone interface {
	Zone
	// Domain returns the zone's domain, with or without the trailing dot. It is called once, by New.
	Domain() string
}

// A SharedZone is a [Zone] that may also hold the records of isolated networks, as a dns.Table does in a
// cluster with named networks. Without [Config.View], the server answers only with the addresses of the
// default network. The records of a [RecordZone] are not filtered.
type SharedZone interface {
	Zone
	// DefaultNetwork returns a function that reports whether an address of a name belongs to the default
	// network. That function is called concurrently and must not block. [New] calls DefaultNetwork if there
	// is no view, and fails if it does.
	DefaultNetwork() (includes func(name string, addr netip.Addr) bool, err error)
}
