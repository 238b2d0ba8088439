package allow

import (
	"strings"

	"github.com/overweave/overweave/internal/base/dnsalias"
)

// Qualify interprets the name in an access rule of a workload in a network, which is "" for the default
// network. It returns the name in lower case with a trailing dot, and reports whether the name is outside
// the overlay. A name inside the overlay always includes the domain, which must be in lower case and
// without a trailing dot.
func Qualify(name, domain, network string) (qualified string, outside bool) {
	name, absolute := strings.CutSuffix(strings.ToLower(name), ".")
	name = dnsalias.Canonical(name, domain)
	switch {
	case name == domain || strings.HasSuffix(name, "."+domain):
		return name + ".", false
	case name == "*" || absolute:
		return name + ".", true
	case !strings.Contains(name, ".") || network != "" && strings.HasSuffix(name, "."+network):
		return name + "." + domain + ".", false
	default:
		return name + ".", true
	}
}
