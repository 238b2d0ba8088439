package firewall

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet/traffic"
	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
)

// describe turns the findings for one rule into an obstacle. m manages their base chain.
func (t trafficSpec) describe(findings []finding, m manager) traffic.Obstacle {
	f := slices.MaxFunc(findings, func(a, b finding) int { return cmp.Compare(a.extent, b.extent) })
	o := traffic.Obstacle{Extent: f.extent, Deliberate: f.deliberate}
	forwarded := t.Kind == traffic.Bridged || t.Kind == traffic.Routed
	o.CutsOff = forwarded && slices.ContainsFunc(findings, func(f finding) bool { return f.extent == traffic.All && f.class.Protocol == unix.IPPROTO_TCP })
	who := m.describe(f.base.Chain)
	if f.rule.Number > 0 && (f.deliberate || m == byNft && f.rule.Chain != f.base.Chain || isForward(f.base)) {
		who = fmt.Sprintf("rule %d of %s", f.rule.Number, m.describeChain(f.rule.Chain))
	}
	switch {
	case f.reversePath && t.Interface != "":
		// A route via the bridge would cut the host off from the network. Turning the filter off
		// affects all devices, so that decision is left to the administrator.
		o.Cause = fmt.Sprintf("%s has a reverse path filter (rpfilter) that drops %s, because this host reaches %s via %s; "+
			"exempt %s from the filter, or turn the filter off (IPv6_rpfilter=no in firewalld.conf)",
			m.describe(f.base.Chain), t.Kind, t.Subnet, t.Interface, t.Bridge)
	case f.reversePath:
		o.Cause = fmt.Sprintf("%s has a reverse path filter (rpfilter) that drops %s, because this host has no route to %s; "+
			"an exposed host keeps such a route across reboots", m.describe(f.base.Chain), t.Kind, t.Subnet)
		o.Fix = fmt.Sprintf("ip route add %s dev %s", t.Subnet, t.Bridge)
	case f.deliberate && t.Kind == traffic.FromPeers:
		o.Cause = who + " blocks " + t.blocked(findings)
	default:
		does := map[bool]string{false: "drops", true: "rejects"}[f.rejects]
		if f.extent == traffic.Some {
			does = "may drop some"
		}
		o.Cause = fmt.Sprintf("%s %s %s%s", who, does, t.Kind, t.qualifier(findings, f.extent))
		if !f.deliberate { // a denial that somebody has added on purpose gets no command
			o.Fix = t.fix(m, f.base)
		}
	}
	if o.Cause = strings.ReplaceAll(o.Cause, "`", "'"); !plainName.MatchString(t.Bridge) { // backquotes mark commands
		o.Fix = ""
	}
	return o
}

// blocked lists the peer ports that the findings are about.
func (t trafficSpec) blocked(findings []finding) string {
	var list []string
	for _, f := range findings {
		if f.class.Protocol == unix.IPPROTO_ESP {
			list = append(list, "ESP")
		} else {
			list = append(list, fmt.Sprint("port ", f.class.DestinationPort))
		}
	}
	return strings.Join(slices.Compact(list), " and ")
}

// qualifier names the kind of network, and the protocol or the direction if only that part of the traffic is dropped to an extent.
func (t trafficSpec) qualifier(findings []finding, extent traffic.Extent) (text string) {
	all := func(holds func(ruleset.Class) bool) bool {
		return !slices.ContainsFunc(findings, func(f finding) bool { return f.extent == extent && !holds(f.class) })
	}
	names := map[byte]string{unix.IPPROTO_TCP: "TCP", unix.IPPROTO_UDP: "UDP", unix.IPPROTO_ESP: "ESP", unix.IPPROTO_ICMPV6: "neighbour discovery"}
	var parts []string
	for protocol, name := range names {
		if all(func(c ruleset.Class) bool { return c.Protocol == protocol }) {
			parts = append(parts, name)
		}
	}
	if all(func(c ruleset.Class) bool { return c.State == ruleset.Established }) {
		parts = append(parts, "the replies")
	}
	return t.qualified(parts...)
}

// fix returns a command that makes a base chain accept the traffic, or "". The commands are written for the
// input and forward chains of the IP families.
func (t trafficSpec) fix(m manager, b ruleset.Base) string {
	switch {
	case b.Family == unix.NFPROTO_BRIDGE, b.Hook != unix.NF_INET_LOCAL_IN && b.Hook != unix.NF_INET_FORWARD:
	case isForward(b): // the denial is above our rules, where it is meant to hold
	case m == byFirewalld:
		return t.firewalldFix()
	case m == byUfw:
		return t.ufwFix()
	case m == byIptables && b.Table == "filter":
		return t.iptablesFix(map[bool]string{false: "iptables", true: "ip6tables"}[t.IPv6])
	case m == byNft && plainName.MatchString(b.Table) && plainName.MatchString(b.Name):
		return t.nftFix(fmt.Sprintf("%s %s %s", b.FamilyName(), b.Table, b.Name))
	}
	return ""
}

// A manager is the program with which the administrator changes a chain.
type manager uint8

const (
	byNft manager = iota
	byIptables
	byUfw
	byFirewalld
)

func (in *inspection) managerOf(b ruleset.Base) manager {
	ip := b.Family == unix.NFPROTO_IPV4 || b.Family == unix.NFPROTO_IPV6
	switch {
	case b.Table == "firewalld":
		return byFirewalld
	case !ip || !slices.Contains([]string{"filter", "mangle", "raw", "security"}, b.Table) || b.Name != strings.ToUpper(b.Name):
		return byNft
	case slices.ContainsFunc(in.rules(b), func(r *nftables.Rule) bool { return strings.HasPrefix(actionOf(r).chain, "ufw") }):
		return byUfw
	case native(in.rules(b)):
		return byNft
	}
	return byIptables
}

// describe names the program that generates a base chain, or else the chain.
func (m manager) describe(c ruleset.Chain) string {
	switch m {
	case byFirewalld:
		return "firewalld"
	case byUfw:
		return "ufw"
	}
	return m.describeChain(c)
}

func (m manager) describeChain(c ruleset.Chain) string {
	switch {
	case m == byNft, m == byFirewalld:
		return fmt.Sprintf("the chain %s of the nftables table %s", c.Name, c.Table)
	case c.Table != "filter":
		return fmt.Sprintf("the iptables chain %s of the table %s", c.Name, c.Table)
	}
	return "the iptables chain " + c.Name
}
