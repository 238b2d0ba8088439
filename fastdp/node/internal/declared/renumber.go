package declared

import (
	"encoding/binary"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// fitIPv6 returns the backup for this cluster's IPv6 range. A range that is derived from the ring
// changes when a cluster is rebuilt with new peer names.
func (m *Manager) fitIPv6(c backup.Cluster, renumber bool) (backup.Cluster, error) {
	now := m.cfg.Pools.Range6()
	if !now.IsValid() || !c.Range6.IsValid() || covers(now, c.Range6) {
		return c, nil
	}

	terms := m.cfg.Terms
	if now.Bits() > c.Range6.Bits() {
		return c, invalid("range6", "the cluster has the smaller IPv6 range %s; put %s into %s on all hosts",
			now, c.Range6, terms.Of(nodeext.TermRange))
	}
	if !renumber {
		return c, invalid("range6", "the cluster has the IPv6 range %s; put %s into %s on all hosts to keep the addresses, or use %s",
			now, c.Range6, terms.Of(nodeext.TermRange), terms.Of(nodeext.TermRenumber))
	}

	r := renumbering{from: c.Range6, to: now}
	c.Range6 = now
	c.Networks = edited(c.Networks, func(n *backup.Network) { r.prefix(&n.Subnet6) })
	c.Hosts = edited(c.Hosts, r.host)
	return c, c.Check()
}

// edited returns a copy of a list in which edit has changed each element.
func edited[T any](list []T, edit func(*T)) (result []T) {
	for _, element := range list {
		edit(&element)
		result = append(result, element)
	}
	return result
}

// A renumbering maps an IPv6 range to the start of a range that is at least as large. Both ranges
// are a /64 or larger.
type renumbering struct{ from, to netip.Prefix }

func (r renumbering) host(h *backup.Host) {
	h.Exposed = edited(h.Exposed, func(e *backup.Exposure) { r.prefix(&e.Address) })
	h.Names = edited(h.Names, func(n *backup.Name) { n.Address = r.addr(n.Address) })
	h.Workloads = edited(h.Workloads, func(w *backup.Workload) {
		w.Addresses = edited(w.Addresses, r.prefix)
		w.AllowFrom = r.list(w.AllowFrom)
		w.AllowTo = r.list(w.AllowTo)
	})
}

func (r renumbering) list(l *allow.List) *allow.List {
	if l == nil {
		return nil
	}
	rules := edited(l.Rules, func(rule *allow.Rule) { r.prefix(&rule.Prefix) })
	return &allow.List{Rules: rules, Refuse: l.Refuse}
}

func (r renumbering) prefix(p *netip.Prefix) {
	if covers(r.from, *p) {
		*p = netip.PrefixFrom(r.addr(p.Addr()), p.Bits())
	}
}

func (r renumbering) addr(a netip.Addr) netip.Addr {
	if !r.from.Contains(a) {
		return a
	}

	upperHalf := func(a netip.Addr) uint64 { return binary.BigEndian.Uint64(a.AsSlice()) }
	offset := upperHalf(a) - upperHalf(r.from.Addr())

	moved := a.As16()
	binary.BigEndian.PutUint64(moved[:], upperHalf(r.to.Addr())+offset)
	return netip.AddrFrom16(moved)
}
