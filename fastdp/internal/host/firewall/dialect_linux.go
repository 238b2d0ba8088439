package firewall

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/kernel/nft"
)

// The chain "ip filter FORWARD" may be managed with iptables or with nft, and no test of the
// connection state suits both programs:
//
//   - iptables refuses to list or save a table that contains the ct expression of nftables.
//   - nft needs iptables' extensions to print the conntrack match of iptables. Without them it omits
//     the match, so a saved ruleset accepts all packets instead of only the replies.
//
// We therefore use the match only if there is evidence that the host has iptables. The choice is made
// again in every pass, so the rules follow when iptables is installed or removed.

// extensionPatterns match the places in which distributions install iptables' conntrack extension.
var extensionPatterns = []string{
	"/usr/lib/*-linux-*/xtables/libxt_conntrack.so", "/usr/lib*/xtables/libxt_conntrack.so",
	"/usr/local/lib*/xtables/libxt_conntrack.so", "/lib*/xtables/libxt_conntrack.so",
}

// usesIptables reports whether rules for a chain must be encoded as iptables would encode them. A
// daemon in a container cannot see the host's files, so it depends on the evidence in the kernel.
func usesIptables(chain *nftables.Chain, rules []*nftables.Rule) bool {
	installed := func(pattern string) bool {
		files, _ := filepath.Glob(pattern) // the patterns are valid
		return len(files) > 0
	}
	return !native(rules) &&
		(slices.ContainsFunc(rules, writtenByIptables) || nft.CountsPolicy(chain) || slices.ContainsFunc(extensionPatterns, installed))
}

// native reports whether a chain was written with nft, although it has the name that iptables uses.
// iptables gives every rule a counter, and never uses the ct expression.
func native(rules []*nftables.Rule) bool {
	return slices.ContainsFunc(rules, func(rule *nftables.Rule) bool {
		return !markedForAny(rule) && (!has[*expr.Counter](rule) || has[*expr.Ct](rule))
	})
}

// writtenByIptables reports whether another program's rule has an extension of iptables, or jumps to
// the chain of a program that runs iptables.
func writtenByIptables(r *nftables.Rule) bool {
	jumpsTo := func(prefix string) bool { return strings.HasPrefix(actionOf(r).chain, prefix) }
	return !markedForAny(r) &&
		(has[*expr.Match](r) || has[*expr.Target](r) || slices.ContainsFunc([]string{"DOCKER", "KUBE-", "ufw"}, jumpsTo))
}

// withoutXtables replaces iptables' match for established connections with the ct expression.
func withoutXtables(rule nft.Expr) nft.Expr {
	if i := slices.IndexFunc(rule, func(e expr.Any) bool { _, ok := e.(*expr.Match); return ok }); i >= 0 {
		return slices.Replace(rule, i, i+1, nft.Established()...)
	}
	return rule
}
