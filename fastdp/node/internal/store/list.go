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

// storedList returns the part of a list that release 0.6 can parse, and the text of the whole list if that differs.
// No list of that release expresses allow.Internet, which excludes hosts that join later, so its rules are left out.
func storedList(l *allow.List) (narrow *allow.List, full string) {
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
