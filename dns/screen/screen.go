// Package screen describes how a DNS server judges the queries for names outside its zone. Use it to limit
// the names that a client may resolve, or to learn which addresses a client has been given, for example to
// open a firewall for them.
//
// Write a function from a [Query] to a [Verdict], and set it as Config.Screen of package dnsserver:
//
//	config.Screen = func(q screen.Query) screen.Verdict {
//		if q.Name != "api.example.com." {
//			return screen.Verdict{Denied: true}
//		}
//		return screen.Verdict{Restricted: true, Learn: func(records []screen.Record) error {
//			return firewall.Allow(q.Client, records)
//		}}
//	}
//
// A node does so itself, to enforce the access rules of its workloads. The package does no I/O.
package screen

import (
	"net/netip"
	"time"
)

// MaxTTL is the highest TTL in a response for a restricted client.
const MaxTTL = 24 * time.Hour

// A Query is a client's query for a name outside the zone.
type Query struct {
	Client netip.Addr
	// Name is unescaped and in lower case, and has a trailing dot. It is empty for the root, and for a name
	// with a dot inside a label.
	Name string
	// Text is the name in presentation format (RFC 1035, section 5.1), which has only printable ASCII characters.
	Text string
	TCP  bool
}

// A Verdict says how to handle a query. The zero value forwards the query, and leaves the response alone.
type Verdict struct {
	// Denied makes the server respond with NXDOMAIN, and a TTL of zero.
	Denied bool
	// Restricted says that the client cannot resolve all names, so its response must not contain aliases. The
	// server removes CNAME and DNAME records, and lists the records of an alias's target under the queried name.
	// It also empties the additional section, and limits the TTLs of the answer to [MaxTTL]. Aliases in the
	// server's own zone remain, because the client may resolve the name that they lead to.
	Restricted bool
	// Learn, if not nil, receives the records of the response before the client does. If it fails, the client
	// gets SERVFAIL. It may block if Restricted is set. Otherwise it holds up the queries of other clients.
	Learn func([]Record) error
}

// A Record is a statement in a response that leads a client from a name to an address. Either Addr or Target is
// set. Names have the form of [Query.Name], and are never empty.
type Record struct {
	Name string
	// Addr comes from an A or AAAA record, or from the hints of an SVCB or HTTPS record.
	Addr netip.Addr
	// Target makes Name an alias. It comes from a CNAME, DNAME, SVCB or HTTPS record.
	Target string
	// Subtree marks a DNAME record, which maps the names below Name to the names below Target.
	Subtree bool
	TTL     time.Duration
}

// Apply passes the records of a packed response to v.Learn, and returns the response for the client. name is the
// [Query.Name], and limit is the maximum size of the result. Apply does not modify response. Package dnsserver
// calls Apply itself, so you need it only in tests, or in a DNS server of your own.
func (v Verdict) Apply(response []byte, name string, limit int) ([]byte, error) {
	if v.Restricted {
		var err error
		if response, err = flatten(response, limit); err != nil {
			return nil, err
		}
	}
	if v.Learn == nil {
		return response, nil
	}
	if records := recordsOf(response, name); len(records) > 0 {
		if err := v.Learn(records); err != nil {
			return nil, err
		}
	}
	return response, nil
}
