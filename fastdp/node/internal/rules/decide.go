package rules

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
)

const dnsPort = 53

var listNames = [2]string{acl.Ingress: "allow-from", acl.Egress: "allow-to"}

// ends returns the address whose list applies in a direction, and the address of its peer.
func ends(c allow.Connection, dir acl.Direction) (subject, peer netip.Addr) {
	if dir == acl.Egress {
		return c.Source, c.Destination
	}
	return c.Destination, c.Source
}

// Decide returns what the lists of this host do with a new connection. It defines the meaning of the lists.
func (m *Manager) Decide(c allow.Connection) allow.Decision {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.follow()
	if !m.loaded {
		m.readNames()
		m.followCluster()
	}
	var reasons []string
	for _, dir := range []acl.Direction{acl.Egress, acl.Ingress} {
		w := m.restricted(c, dir)
		if w == nil {
			continue
		}
		switch r := m.match(w, c, dir); {
		case r != nil:
			reasons = append(reasons, fmt.Sprintf("rule %s in the %s list of %s allows it", r.Rule, listNames[dir], w.id))
		case dir == acl.Egress && m.isQuery(c):
			reasons = append(reasons, w.id+" may always ask this host's resolver")
		default:
			return m.denial(w, c, dir)
		}
	}
	return allow.Decision{Reason: strings.Join(reasons, ", and ")}
}

// OpensHost reports whether the client of a connection is a workload of this host whose list has [allow.Host] with the
// connection's port.
func (m *Manager) OpensHost(c allow.Connection) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	w := m.restricted(c, acl.Egress)
	return w != nil && slices.ContainsFunc(w.lists[acl.Egress].rules, func(r rule) bool { return r.IsHost() && r.hasPort(c) })
}

// restricted returns the workload whose list applies to a connection in a direction, or nil.
func (m *Manager) restricted(c allow.Connection, dir acl.Direction) *restrictedWorkload {
	subject, peer := ends(c, dir)
	if w := m.byAddr[subject]; w != nil && w.lists[dir] != nil && subject != peer {
		return w
	}
	return nil
}

func (m *Manager) isQuery(c allow.Connection) bool {
	return c.Port == dnsPort && (c.Protocol == allow.UDP || c.Protocol == allow.TCP) && slices.Contains(m.resolvers, c.Destination)
}

// match returns a rule of a workload that allows a connection, or nil.
func (m *Manager) match(w *restrictedWorkload, c allow.Connection, dir acl.Direction) *rule {
	_, peer := ends(c, dir)
	now := time.Now()
	rules := w.lists[dir].rules
	for i, r := range rules {
		if !r.hasPort(c) {
			continue
		}
		named := r.name != nil && r.name.has(peer)
		if named || r.contains(peer) || w.answered(r, peer, now) {
			return &rules[i]
		}
	}

	// The host comes last, because only the kernel knows its current addresses.
	i := slices.IndexFunc(rules, func(r rule) bool { return r.IsHost() && r.hasPort(c) })
	if i >= 0 && m.cfg.Machine.IsLocal(peer) {
		return &rules[i]
	}
	return nil
}

func (n *name) has(addr netip.Addr) bool {
	_, ok := n.addrs[addr]
	return ok
}

// summary returns the text of a list, or only its size if the text is long.
func (l *list) summary() string {
	const maxText = 200
	if len(l.key.text) > maxText {
		return fmt.Sprint(len(l.rules), " rules")
	}
	return l.key.text
}

func (m *Manager) denial(w *restrictedWorkload, c allow.Connection, dir acl.Direction) allow.Decision {
	l := w.lists[dir]
	reason := fmt.Sprintf("the %s list of %s (%s) has no rule for it", listNames[dir], w.id, l.summary())
	if w.hadAnswer(c, dir) {
		reason += "; the DNS answer with this address has expired"
	}
	reason += m.explainWithheld(w, c, dir)
	if slices.ContainsFunc(l.rules, func(r rule) bool { return r.internet != nil && r.hasPort(c) }) {
		reason += "; " + allow.Internet + " excludes private ranges, this host's LAN, the cluster's hosts, the overlay and its routes"
	}
	return allow.Decision{Denied: true, Refused: l.refuse, Workload: w.id, Inbound: dir == acl.Ingress, Reason: reason}
}

// hadAnswer reports whether an outside name has allowed a connection at any time that the host remembers.
func (w *restrictedWorkload) hadAnswer(c allow.Connection, dir acl.Direction) bool {
	return slices.ContainsFunc(w.lists[dir].rules, func(r rule) bool { return r.hasPort(c) && w.answered(r, c.Destination, time.Time{}) })
}

// report passes a denied packet to the hooks. The rules may have changed since the kernel denied the packet.
func (m *Manager) report(d acl.Denial) {
	m.mu.Lock()
	var decision allow.Decision
	if w := m.restricted(d.Connection, d.Direction); w != nil {
		decision = m.denial(w, d.Connection, d.Direction)
		if m.match(w, d.Connection, d.Direction) != nil {
			decision.Reason = fmt.Sprintf("the %s list of %s denied it, but allows it by now", listNames[d.Direction], w.id)
		}
	}
	m.mu.Unlock()
	if decision.Denied {
		m.denied(allow.Denial{Connection: d.Connection, SourcePort: d.SourcePort, Length: d.Length, Decision: decision})
	}
}

// judge decides about an open connection. withdrawn are the outbound rules that its client has just lost.
func (m *Manager) judge(f gate.Flow, withdrawn []rule) gate.Fate {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := f.Connection
	if w := m.restricted(c, acl.Ingress); w != nil && m.match(w, c, acl.Ingress) == nil {
		return gate.End
	}
	w := m.restricted(c, acl.Egress)
	if w == nil || m.match(w, c, acl.Egress) != nil || m.isQuery(c) || w.hadAnswer(c, acl.Egress) {
		return gate.Keep
	}
	// The connection may have outlived the memory of its answer. It is then taken for a connection to an outside
	// name with the same port, unless a withdrawn rule could have allowed it as well.
	mayAllow := func(r rule) bool { return r.hasPort(c) && (r.isOutside() || r.contains(c.Destination)) }
	if f.Replied && slices.ContainsFunc(w.lists[acl.Egress].rules, mayAllow) && !slices.ContainsFunc(withdrawn, mayAllow) && !m.isProtected(c.Destination) {
		return gate.Keep
	}
	return gate.End
}

// withdrawnRules returns the rules of an outbound list that its successor lacks. An open direction counts as a
// list that allows all addresses.
func withdrawnRules(before, after *list) (withdrawn []rule) {
	if before == nil {
		for _, all := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
			withdrawn = append(withdrawn, rule{Rule: allow.Rule{Prefix: netip.PrefixFrom(all, 0)}, ports: []acl.PortRange{acl.AllPorts}})
		}
		return withdrawn
	}
	return slices.DeleteFunc(slices.Clone(before.rules), func(old rule) bool {
		return after != nil && slices.ContainsFunc(after.rules, func(r rule) bool { return r.Rule == old.Rule })
	})
}
