package rules

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// maxWithheld limits the withheld addresses that a history remembers. Whoever controls an allowed
// name chooses them.
const maxWithheld = 64

// withhold notes that names have resolved to a protected address, so that the denial of a
// connection can be explained. It logs the first such answer for a name that the workload's list
// allows, because the list then does less than it seems to. The caller holds mu.
func (m *Manager) withhold(w *restrictedWorkload, addr netip.Addr, names []string) {
	l := w.lists[acl.Egress]
	if l == nil {
		return
	}
	i := slices.IndexFunc(names, func(name string) bool {
		return slices.ContainsFunc(l.rules, func(r rule) bool { return r.covers(name) })
	})
	h := w.history
	if i < 0 || h.withheld[addr] == names[i] {
		return
	}

	if h.withheld == nil || len(h.withheld) >= maxWithheld {
		h.withheld = map[netip.Addr]string{}
	}
	h.withheld[addr] = names[i]

	if m.hasRuleFor(l, addr) || !m.withheldLog.Allow(time.Now()) {
		return
	}
	m.cfg.Log.Warn("allowed name resolves to an address that no DNS answer opens",
		"container", w.id, "name", harmless(names[i]), "addr", addr, "remedy", m.remedyFor(addr))
}

// hasRuleFor reports whether a list allows some port of an address without a DNS answer.
func (m *Manager) hasRuleFor(l *list, addr netip.Addr) bool {
	if slices.ContainsFunc(l.rules, func(r rule) bool { return r.contains(addr) }) {
		return true
	}
	return len(l.hostPorts) > 0 && m.cfg.Machine.IsLocal(addr)
}

func (m *Manager) remedyFor(addr netip.Addr) string {
	peer := addr.String()
	if m.cfg.Machine.IsLocal(addr) {
		peer += " or " + allow.Host
	}
	return fmt.Sprintf("if the workload should reach it, add %s to allow-to, with the port", peer)
}

// explainWithheld returns a further clause for the reason of a denial if an allowed name has
// resolved to the connection's destination, and otherwise "".
func (m *Manager) explainWithheld(w *restrictedWorkload, c allow.Connection, dir acl.Direction) string {
	name, withheld := w.history.withheld[c.Destination]
	if !withheld || !slices.ContainsFunc(w.lists[dir].rules, func(r rule) bool { return r.covers(name) && r.hasPort(c) }) {
		return ""
	}
	return fmt.Sprintf("; %s resolves to this address, but no DNS answer opens a host, the overlay or a special address; %s",
		harmless(name), m.remedyFor(c.Destination))
}

// removeProtected removes an address from a workload's history, and closes it. The caller holds mu.
func (m *Manager) removeProtected(w *restrictedWorkload, addr netip.Addr) {
	m.withhold(w, addr, w.history.namesOf(addr, time.Now()))
	w.history.removeAddr(addr)
	m.classify(w, addr)
}
