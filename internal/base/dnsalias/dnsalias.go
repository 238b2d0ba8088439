// Package dnsalias makes weave.internal a second name for the default domain, weave.local.
//
// Some resolvers, such as systemd-resolved, reserve .local for multicast DNS (RFC 6762), and do not
// ask a DNS server about such names. DNS records exist only under the real domain, so code that
// looks a name up or compares it must call [Canonical] first.
//
// Other domains have no alias, because corp.internal may well exist beside corp.local.
package dnsalias

import "strings"

const defaultDomain, alias = "weave.local", "weave.internal"

// Of returns the alias of a lower-case domain, or "" if the domain has no alias. The alias has a
// trailing dot if the domain has a trailing dot.
func Of(domain string) string {
	switch domain {
	case defaultDomain:
		return alias
	case defaultDomain + ".":
		return alias + "."
	}
	return ""
}

// Canonical replaces the domain's alias at the end of a name with the domain, and returns other
// names unchanged. The arguments must be in lower case, and both or neither must end with a dot.
func Canonical(name, domain string) string {
	suffix := Of(domain)
	labels, found := strings.CutSuffix(name, suffix)
	if suffix == "" || !found || labels != "" && !strings.HasSuffix(labels, ".") {
		return name
	}
	return labels + domain
}
