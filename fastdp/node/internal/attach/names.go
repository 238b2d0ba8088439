package attach

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

// Names keeps the DNS records of attachments. With DNS disabled, its methods do nothing.
type Names struct {
	dns    *dns.Table
	domain string
	table  *Table
	log    *slog.Logger

	isCutOff func(store.Attachment) bool
}

// ignores reports whether a name cannot be registered because it is outside the domain. Such a name stays in
// the attachment's record, so that it is still reported after a restart.
func (n *Names) ignores(name string) bool {
	if n.dns == nil {
		return false
	}
	return !strings.HasSuffix("."+strings.ToLower(strings.TrimSuffix(n.qualify(name), "."))+".", "."+n.dns.Domain())
}

// Listed returns a copy of an attachment's names, without the names that are ignored.
func (n *Names) Listed(att store.Attachment) (names []string) {
	for _, name := range att.Names {
		if !n.ignores(name) {
			names = append(names, name)
		}
	}
	return names
}

// warnIgnored logs the names of a request that are ignored.
func (n *Names) warnIgnored(id string, names []string) {
	for _, name := range names {
		if n.ignores(name) {
			n.log.Warn("DNS name not registered, because it is outside the domain", "attachment", id, "name", name, "domain", n.domain)
		}
	}
}

// Problems returns a warning for each name that is ignored.
func (n *Names) Problems() (list []problem.Problem) {
	for _, att := range n.table.List() {
		for _, name := range att.Names {
			if att.Health != nodeext.Exited && n.ignores(name) {
				list = append(list, problem.NameIgnored.New(att.ID, "the name %s of %s does not resolve, because it is outside the domain %s",
					name, att.ID, strings.Trim(n.domain, ".")))
			}
		}
	}
	return list
}

// users returns the containers that use an attachment and have not exited: its owner and its sharers.
func users(att store.Attachment) []nodeext.Sharer {
	if att.Health == nodeext.Exited {
		return nil
	}
	return append([]nodeext.Sharer{{Container: cmp.Or(att.Container, att.ID), Service: att.Service, Health: att.Health}}, att.Sharers...)
}

// entries returns the DNS entries for the names of an attachment, in the order of the names. A backend
// has ordinary records too, for the clients that cannot use the virtual address.
func (n *Names) entries(att store.Attachment) (list []dns.Match) {
	names := n.Listed(att) // only the first user has them
	for _, user := range users(att) {
		if user.Service != "" {
			names = append(slices.Clip(names), user.Service, "tasks."+user.Service)
		}
		for _, name := range names {
			for _, addr := range att.Addresses {
				list = append(list, dns.Match{Name: n.qualify(name), Owner: user.Container, Addr: addr.Addr()})
			}
		}
		names = nil
	}
	return list
}

// dnsHealth translates the values of node.Health.
var dnsHealth = map[string]dns.Health{"not ready": dns.NotReady, "unhealthy": dns.Unhealthy}

// annotate publishes the health of an attachment's containers. In a named network, it also makes the
// first name the result of reverse lookups, because the further names are usually shared with replicas.
// It ignores errors, which the registration of the names reports too.
func (n *Names) annotate(att store.Attachment) {
	names := n.Listed(att)
	for i, user := range users(att) {
		health := dnsHealth[user.Health]
		if len(names) == 0 && user.Service == "" {
			health = dns.Healthy // earlier releases would answer reverse lookups with the annotation
		}
		for _, addr := range att.Addresses {
			_ = n.dns.SetHealth(user.Container, addr.Addr(), health)
			if i == 0 && att.Network != "" && (att.Container != "" || isSandbox(att)) && len(names) > 0 {
				_ = n.dns.SetReverse(user.Container, addr.Addr(), n.qualify(names[0]))
			}
		}
	}
}

// registeredByHand returns the DNS records that after has and before lacks, but that exist already because a client
// has added them. The undo of a request must not withdraw these records.
func (n *Names) registeredByHand(before, after store.Attachment) []dns.Match {
	old := n.entries(before)
	added := slices.DeleteFunc(n.entries(after), func(e dns.Match) bool { return slices.Contains(old, e) })
	resolves := func(e dns.Match) bool {
		addrs, _ := n.dns.LookupFunc(e.Name, func(addr netip.Addr) bool { return addr == e.Addr })
		return len(addrs) > 0
	}
	if n.dns == nil || !slices.ContainsFunc(added, resolves) { // the usual case, which must not copy the whole table
		return nil
	}
	existing := slices.DeleteFunc(n.dns.Entries(), func(e dns.Entry) bool { return !e.Live() || e.Owner != cmp.Or(after.Container, after.ID) })
	return slices.DeleteFunc(added, func(record dns.Match) bool {
		return !slices.ContainsFunc(existing, func(e dns.Entry) bool {
			return e.Addr == record.Addr && strings.EqualFold(e.Hostname, strings.TrimSuffix(record.Name, ".")+".")
		})
	})
}

// Register registers the DNS names of an attachment, and continues after an error with one name.
// Like Weave Net, it ignores names outside the domain.
func (n *Names) Register(att store.Attachment) error {
	if n.dns == nil || n.isCutOff(att) {
		return nil
	}
	n.annotate(att)
	var errs []error
	for _, e := range n.entries(att) {
		err := n.dns.Register(e.Name, e.Owner, e.Addr)
		if errors.Is(err, dns.ErrNotIPv4) { // the address is from a run with IPv6
			continue
		}
		if errors.Is(err, dns.ErrOutsideDomain) {
			n.log.Info("DNS name not registered", "attachment", att.ID, "err", err)
			continue
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Replace withdraws the DNS records that before has and after lacks, and registers the records of
// after. Records that clients have added for the container are kept, and so are the records in keep.
func (n *Names) Replace(before, after store.Attachment, keep ...dns.Match) error {
	keep = slices.Concat(keep, n.entries(after))
	n.withdraw(slices.DeleteFunc(n.entries(before), func(e dns.Match) bool { return slices.Contains(keep, e) })...)
	for _, old := range before.Sharers {
		if !slices.ContainsFunc(after.Sharers, func(s nodeext.Sharer) bool { return s.Container == old.Container }) {
			n.withdrawUser(before, old.Container)
		}
	}
	return n.Register(after)
}

// Unregister withdraws all names of an attachment, including the names that clients have added.
func (n *Names) Unregister(id string) {
	n.withdraw(dns.Match{Owner: id})
	att, _ := n.table.Get(id)
	if att.Container != "" {
		n.withdrawUser(att, att.Container)
	}
	for _, sharer := range att.Sharers {
		n.withdrawUser(att, sharer.Container)
	}
}

// withdrawUser withdraws a container's records for one attachment. The container may have further attachments.
func (n *Names) withdrawUser(att store.Attachment, container string) {
	for _, addr := range att.Addresses {
		n.withdraw(dns.Match{Owner: container, Addr: addr.Addr()})
	}
}

// qualify adds the domain of containers to a name without a domain.
func (n *Names) qualify(name string) string {
	if strings.Contains(strings.TrimSuffix(name, "."), ".") {
		return name
	}
	return strings.TrimSuffix(name, ".") + "." + n.domain
}

// Scoped returns the names under which an attachment registers. In a named network, they include the
// network's name.
func (n *Names) Scoped(att store.Attachment, names []string) []string {
	if att.Network == "" {
		return names
	}
	scoped := make([]string, len(names))
	for i, name := range names {
		scoped[i] = strings.TrimSuffix(network.Network{Name: att.Network}.Qualify(name, n.domain), ".")
	}
	return scoped
}

func (n *Names) withdraw(records ...dns.Match) {
	if n.dns == nil {
		return
	}
	for _, m := range records {
		n.dns.Unregister(m)
	}
}

// mergeNames returns the names of both lists, sorted and without duplicates.
func mergeNames(x, y []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(x, y))))
}

// isSandbox reports whether a runtime's plugin made the attachment. A plugin lists the container's name
// before its aliases, and that name must stay first, because reverse lookups and diagnostics show it.
func isSandbox(att store.Attachment) bool {
	return overlayip.ParseOwner(att.ID).Kind == overlayip.Sandbox
}

// withFirst moves a name to the front of a list.
func withFirst(names []string, first string) []string {
	return slices.Insert(slices.DeleteFunc(names, func(name string) bool { return name == first }), 0, first)
}
