package rules

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/internal/base/peerclass"
	"github.com/overweave/overweave/ipam/network"
)

// A scope is the context in which the names in a workload's lists are resolved.
type scope struct {
	domain          string // in lower case, without dots at the ends
	network         string // the name of the workload's network; empty for the default network
	subnet, subnet6 netip.Prefix
}

func (m *Manager) scopeOf(att workload.Record) scope {
	s := scope{domain: m.cfg.Domain, network: att.Network, subnet: att.NetworkSubnet()}
	for _, addr := range att.Addresses {
		if att.Network != "" && addr.Addr().Is6() {
			s.subnet6 = addr.Masked()
		}
	}
	return s
}

// A nameKey is the meaning of a name in a rule.
type nameKey struct {
	name    string // with a trailing dot; an outside name may start with "*."
	outside bool
	// A name in a named network stands only for addresses in that network, whatever its records say.
	subnet, subnet6 netip.Prefix
}

func (s scope) key(name string) nameKey {
	name, outside := allow.Qualify(name, s.domain, s.network)
	if outside || s.network == "" {
		return nameKey{name: name, outside: outside}
	}
	return nameKey{name: network.Network{Name: s.network}.Qualify(name, s.domain), subnet: s.subnet, subnet6: s.subnet6}
}

// covers reports whether an outside name matches the name in a DNS query.
func (k nameKey) covers(query string) bool {
	parent, isWildcard := strings.CutPrefix(k.name, "*")
	return k.outside && (k.name == query || isWildcard && strings.HasSuffix(query, parent))
}

func (k nameKey) admits(addr netip.Addr) bool {
	return !k.subnet.IsValid() || k.subnet.Contains(addr) || k.subnet6.Contains(addr)
}

func listsOf(att workload.Record) [2]*allow.List {
	return [2]*allow.List{acl.Ingress: att.AllowFrom, acl.Egress: att.AllowTo}
}

// Check returns an error unless the host can enforce the lists of an attachment. It does not ask the kernel.
func (m *Manager) Check(att workload.Record) error {
	switch {
	case !att.Restricted():
		return nil
	case m.cfg.Bypassed:
		return refusal{fmt.Errorf("access rules need netfilter, which mode %s bypasses", hostnet.ModeFastdp)}
	case att.Router:
		return errors.New("a router cannot have access rules, because the rules recognize a workload by its addresses")
	case len(att.AllowAddresses) > 0:
		return errors.New("a workload with allowed addresses cannot have access rules, because the rules know only the addresses that it was given")
	}
	if att.AllowFrom != nil && att.AllowFrom.Refuse {
		return errors.New(`"@refuse" is valid only in allow-to, because a denied client must not learn that the workload exists`)
	}
	for dir, list := range listsOf(att) {
		for _, r := range rulesOf(list) {
			if err := m.checkName(att, acl.Direction(dir), r.Name); err != nil {
				return fmt.Errorf("invalid rule %q: %w", r, err)
			}
		}
	}
	return nil
}

func rulesOf(list *allow.List) []allow.Rule {
	if list == nil {
		return nil
	}
	return list.Rules
}

func (m *Manager) checkName(att workload.Record, dir acl.Direction, name string) error {
	const exitRoutes = "exit"
	switch key := m.scopeOf(att).key(name); {
	case name == "", name == allow.Internet, name == allow.Host:
	case m.cfg.Names == nil:
		return refusal{errors.New("names need DNS, which is disabled on this host")}
	case key.outside && dir == acl.Ingress:
		return fmt.Errorf("an outside name cannot identify a client; use a prefix, or a name in the domain %s", m.cfg.Domain)
	case key.outside && att.Routes == exitRoutes:
		return errors.New("an outside name needs this host's resolver, but a workload with exit routes asks its gateway")
	case !key.outside && strings.HasPrefix(name, "*"):
		return errors.New("only an outside name can have a wildcard; use the network's subnet, or give the workloads a common name")
	}
	return nil
}

// A list is an [allow.List] in one scope. Workloads with equal lists share it, and share its chain in the kernel.
type list struct {
	key   listKey
	rules []rule
	users int
	chain acl.Chain
	ports map[uint32][]acl.PortRange // by the ID of a name

	internetPorts []acl.PortRange // of the rules with the peer allow.Internet
	hostPorts     []acl.PortRange // likewise for allow.Host

	refuse   bool
	warnings []string
}

type listKey struct {
	scope
	dir  acl.Direction
	text string
}

type rule struct {
	allow.Rule
	name     *name     // nil for a prefix, the internet and the host
	internet *internet // nil unless the peer is allow.Internet
	ports    []acl.PortRange
}

// portsOf returns the protocols and ports that a rule allows.
func portsOf(r allow.Rule) (list []acl.PortRange) {
	const icmpv6 = 58
	protocols, first, last := []allow.Protocol{r.Protocol}, r.Port, max(r.Port, r.LastPort)
	switch {
	case r.Protocol == allow.ICMP:
		protocols = append(protocols, icmpv6)
	case r.Protocol == 0 && r.Port != 0:
		protocols = []allow.Protocol{allow.TCP, allow.UDP, allow.SCTP}
	}
	if r.Port == 0 {
		last = math.MaxUint16
	}
	for _, p := range protocols {
		list = append(list, acl.PortRange{Protocol: p, First: first, Last: last})
	}
	return list
}

func (r rule) hasPort(c allow.Connection) bool {
	return slices.ContainsFunc(r.ports, func(p acl.PortRange) bool {
		return p.Protocol == 0 || p.Protocol == c.Protocol && p.First <= c.Port && c.Port <= p.Last
	})
}

func (r rule) isOutside() bool { return r.name != nil && r.name.key.outside }

// covers reports whether the rule has an outside name that matches the name in a DNS query.
func (r rule) covers(query string) bool { return r.isOutside() && r.name.key.covers(query) }

// entries returns the entries that the list's chain needs for a class.
func (l *list) entries(k *peerclass.Class) []acl.Entry {
	var ports []acl.PortRange
	for _, f := range k.Features {
		ports = append(ports, l.ports[f.ID]...)
	}
	return l.entriesFor(k.ID, ports)
}

// entriesFor returns the entries that allow some ports for a class.
func (l *list) entriesFor(class uint32, ports []acl.PortRange) (entries []acl.Entry) {
	for _, p := range acl.MergePorts(ports) {
		entries = append(entries, acl.Entry{Chain: l.chain.ID, Class: class, Ports: p})
	}
	return entries
}
