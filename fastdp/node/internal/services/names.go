package services

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// Names keeps the DNS records of workloads. With DNS disabled, it registers nothing.
type Names struct {
	dns    *dns.Table
	domain string
	self   peer.Name
	log    *slog.Logger
}

// NewNames returns the Names for a table, which is nil if DNS is disabled.
func NewNames(table *dns.Table, domain string, self peer.Name, log *slog.Logger) *Names {
	return &Names{dns: table, domain: domain, self: self, log: log}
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
func (n *Names) Listed(att workload.Record) (names []string) {
	for _, name := range att.Names {
		if !n.ignores(name) {
			names = append(names, name)
		}
	}
	return names
}

// Ignored returns the names that cannot be registered.
func (n *Names) Ignored(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !n.ignores(name) })
}

// WarnIgnored logs the names of a request that are ignored.
func (n *Names) WarnIgnored(id string, names []string) {
	for _, name := range n.Ignored(names) {
		n.log.Warn("DNS name not registered, because it is outside the domain", "attachment", id, "name", name, "domain", n.domain)
	}
}

// Problems returns a warning for each name that is ignored.
func (n *Names) Problems(records []workload.Record) (list []problem.Problem) {
	for _, att := range records {
		if att.Health == nodeext.Exited {
			continue
		}
		for _, name := range n.Ignored(att.Names) {
			list = append(list, problem.NameIgnored.New(att.ID, "the name %s of %s does not resolve, because it is outside the domain %s",
				name, att.ID, strings.Trim(n.domain, ".")))
		}
	}
	return list
}

// users returns the containers that other workloads should find at an attachment: its owner and its
// sharers. Only the host on which a workload runs speaks for it. An incoming copy must not, or the
// names would outlive a host that has failed.
func users(att workload.Record) []nodeext.Sharer {
	if att.Phase != workload.Running || att.CutOff || att.Health == nodeext.Exited {
		return nil
	}

	return append([]nodeext.Sharer{{Container: cmp.Or(att.Container, att.ID), Service: att.Service, Health: att.Health}}, att.Sharers...)
}

// entries returns the DNS entries for the names of an attachment, in the order of the names. A backend
// has ordinary records too, for the clients that cannot use the virtual address.
func (n *Names) entries(att workload.Record) (list []dns.Match) {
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
func (n *Names) annotate(att workload.Record) {
	names := n.Listed(att)
	for i, user := range users(att) {
		health := dnsHealth[user.Health]
		if len(names) == 0 && user.Service == "" {
			health = dns.Healthy // Weave Net would answer reverse lookups with the annotation
		}
		for _, addr := range att.Addresses {
			_ = n.dns.SetHealth(user.Container, addr.Addr(), health)
			if i == 0 && att.Network != "" && (att.Container != "" || att.IsSandbox()) && len(names) > 0 {
				_ = n.dns.SetReverse(user.Container, addr.Addr(), n.qualify(names[0]))
			}
		}
	}
}

// AddedByHand returns the DNS records that after has and before lacks, but that exist already because a client
// has added them. The undo of a request must not withdraw these records.
func (n *Names) AddedByHand(before, after workload.Record) []dns.Match {
	if n.dns == nil {
		return nil
	}

	old := n.entries(before)
	added := slices.DeleteFunc(n.entries(after), func(e dns.Match) bool { return slices.Contains(old, e) })

	// The previous host of a workload has records with the same owner.
	owner := cmp.Or(after.Container, after.ID)
	return slices.DeleteFunc(added, func(record dns.Match) bool {
		return !slices.ContainsFunc(n.dns.EntriesOf(record.Name), func(e dns.Entry) bool {
			return e.Addr == record.Addr && e.Owner == owner && e.Origin == n.self
		})
	})
}

// register registers the DNS names of an attachment, and continues after an error with one name.
// Like Weave Net, it ignores names outside the domain.
func (n *Names) register(att workload.Record) error {
	if n.dns == nil {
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
func (n *Names) Replace(before, after workload.Record, keep ...dns.Match) error {
	keep = slices.Concat(keep, n.entries(after))
	n.withdraw(slices.DeleteFunc(n.entries(before), func(e dns.Match) bool { return slices.Contains(keep, e) })...)
	for _, old := range before.Sharers {
		if !slices.ContainsFunc(after.Sharers, func(s nodeext.Sharer) bool { return s.Container == old.Container }) {
			n.withdrawUser(before, old.Container)
		}
	}
	return n.register(after)
}

// WithdrawAll withdraws all names of an attachment, including the names that clients have added.
func (n *Names) WithdrawAll(att workload.Record) {
	n.withdraw(dns.Match{Owner: att.ID})
	if att.Container != "" {
		n.withdrawUser(att, att.Container)
	}
	for _, sharer := range att.Sharers {
		n.withdrawUser(att, sharer.Container)
	}
}

// WithdrawAddress is like WithdrawAll for one address of an attachment.
func (n *Names) WithdrawAddress(att workload.Record, addr netip.Addr) {
	n.withdraw(dns.Match{Owner: att.ID, Addr: addr})
	for _, sharer := range att.Sharers {
		n.withdraw(dns.Match{Owner: sharer.Container, Addr: addr})
	}
}

// withdrawUser withdraws a container's records for one attachment. The container may have further attachments.
func (n *Names) withdrawUser(att workload.Record, container string) {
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

// Scoped returns the names under which a workload registers. In a named network, they include the
// network's name.
func (n *Names) Scoped(networkName string, names []string) []string {
	if networkName == "" {
		return names
	}

	scoped := make([]string, len(names))
	for i, name := range names {
		scoped[i] = strings.TrimSuffix(network.Network{Name: networkName}.Qualify(name, n.domain), ".")
	}
	return scoped
}

// ServiceName returns the full name of a service in a network. It returns "" for "".
func (n *Names) ServiceName(networkName, name string) (string, error) {
	if name == "" {
		return "", nil
	}

	scoped := n.Scoped(networkName, []string{name})[0]
	full := strings.ToLower(strings.TrimSuffix(n.qualify(scoped), "."))
	domain := strings.ToLower(strings.Trim(n.domain, "."))
	if !strings.HasSuffix(full, "."+domain) {
		return "", fmt.Errorf("%w: service name %q is not in the domain %s", workload.ErrUnsupported, name, domain)
	}
	return full, nil
}

func (n *Names) withdraw(records ...dns.Match) {
	if n.dns == nil {
		return
	}
	for _, m := range records {
		n.dns.Unregister(m)
	}
}
