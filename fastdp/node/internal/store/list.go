package store

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
)

// lostInternet takes the place of the rules with allow.Internet, and matches no connection. Release 0.6 rewrites a record
// only if it changes. Without this rule, a request for exactly the narrower list would leave the whole list on the disk,
// and the next upgrade would restore it.
var lostInternet = allow.Rule{Prefix: netip.PrefixFrom(netip.IPv4Unspecified(), 32), Protocol: allow.SCTP, Port: 1}

// hostStandIn takes the place of allow.Host, which release 0.7 cannot parse. That release keeps such a rule as it is, but no
// connection matches it, because hosts discard packets for this multicast scope (RFC 4291, section 2.7). allow.Parse reads the
// address as allow.Host again, so the rule survives a rollback, and a stay of the workload on a host with release 0.7.
var hostStandIn = netip.MustParsePrefix("ff00::686f:7374/128")

// PortableList returns a list in the form that release 0.7 can parse. The list may be nil.
func PortableList(l *allow.List) *allow.List {
	if l == nil {
		return nil
	}

	portable := &allow.List{Rules: slices.Clone(l.Rules), Refuse: l.Refuse}
	for i, r := range portable.Rules {
		if r.IsHost() {
			portable.Rules[i].Name = ""
			portable.Rules[i].Prefix = hostStandIn
		}
	}
	return portable
}

// storedList returns the part of a list that release 0.6 can parse, and the text of the whole list if that differs.
// No list of that release expresses allow.Internet, which excludes hosts that join later, so its rules are left out.
func storedList(l *allow.List) (narrow *allow.List, full string) {
	l = PortableList(l)
	if l == nil || !l.Refuse && !slices.ContainsFunc(l.Rules, allow.Rule.IsInternet) {
		return l, ""
	}
	narrow = &allow.List{Rules: slices.DeleteFunc(slices.Clone(l.Rules), allow.Rule.IsInternet)}
	if len(narrow.Rules) < len(l.Rules) {
		narrow.Rules = append(narrow.Rules, lostInternet)
	}
	if narrow.String() == "all" { // a valid name, but not a valid list
		narrow.Rules = nil
	}
	return narrow, l.String()
}

// loadedList reverses storedList. If a later release has stored a text that Parse does not know, the narrower list applies.
func loadedList(narrow *allow.List, full string) *allow.List {
	if l, err := allow.Parse(full); err == nil && l != nil {
		return l
	}
	return narrow
}
