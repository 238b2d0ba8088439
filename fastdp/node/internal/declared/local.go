package declared

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/internal/host/dhcp"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/routing"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// externOwner owns the DNS records of addresses that belong to no container, as in Weave Net.
const externOwner = "weave:extern"

// local returns this host's part of a backup. The workloads are sorted by ID.
func (m *Manager) local() (h backup.Host, err error) {
	mark := m.cfg.Restrictions.Mark()
	h.Unrestricted = mark == routing.Unrestricted
	h.Restricted = mark == routing.Restricted
	h.RestrictOutbound = mark >= routing.ClosedOutbound
	h.RestrictInbound = mark >= routing.Closed

	if m.cfg.Routes != nil {
		h.Routes = m.cfg.Routes.Declared()
	}
	attachments := m.cfg.Attachments.List()
	networks := m.exportedNetworks() // last, so that they include the network of a new workload
	for i, r := range h.Routes {
		h.Routes[i].Network = networks.nameOf(r.Network)
	}

	records, err := m.cfg.Store.Names()
	if err != nil {
		return h, err
	}
	byContainer := map[string][]store.Name{}
	for _, record := range records {
		if record.IsManual() || record.Owner == overlayip.HostID {
			h.Names = append(h.Names, canonicalName(backup.Name{Name: record.Name, Address: record.Addr, Owner: record.Owner}))
		} else {
			byContainer[record.Owner] = append(byContainer[record.Owner], record)
		}
	}

	h.Exposed = m.cfg.HostAddrs.Declared()
	for _, att := range attachments {
		addr := dhcp.FirstIPv4(att.Addresses)
		if n, exported := networks[att.NetworkID]; exported && att.IsHost() && addr.IsValid() {
			h.Exposed = append(h.Exposed, backup.Exposure{Address: addr, Network: n.Name, OpenPorts: att.Exposed})
		}

		if att.Keep && att.Phase != workload.Incoming {
			w := workloadOf(m.withNames(att, byContainer[att.ID]))
			w.Network = networks.nameOf(att.NetworkID)
			if att.RulesLost { // applying the backup must not open the workload
				w.AllowFrom = new(allow.List)
				w.AllowTo = new(allow.List)
			}
			h.Workloads = append(h.Workloads, w)
		}
	}
	return h, nil
}

// withNames adds the records that were added by hand to the names of a workload, because a parked
// workload cannot have records.
func (m *Manager) withNames(att workload.Record, records []store.Name) workload.Record {
	for _, record := range records {
		name := m.cfg.Attachments.Names.Scoped(att.Network, []string{strings.TrimSuffix(record.Name, ".")})[0]
		if overlayip.Has(att.Addresses, record.Addr) && !slices.Contains(att.Names, name) {
			att.Names = append(slices.Clip(att.Names), name)
		}
	}
	return att
}

func canonicalName(n backup.Name) backup.Name {
	n.Name = strings.ToLower(strings.TrimSuffix(n.Name, "."))
	if n.Owner == externOwner {
		n.Owner = ""
	}
	return n
}

// workloadOf returns the part of a record that belongs in a backup.
func workloadOf(att workload.Record) backup.Workload {
	return backup.Workload{
		ID:            att.ID,
		TAP:           att.TAP,
		Movable:       att.Movable(),
		Network:       att.Network,
		Addresses:     slices.Clone(att.Addresses),
		MAC:           att.MAC,
		Names:         slices.Clone(att.Names),
		Service:       att.Service,
		Gateway:       att.SharedGateway.Addr(),
		DefaultRoute:  att.HasDefaultRoute(),
		FallbackRoute: att.FallbackRoute,
		Routes:        att.Routes,
		Hairpin:       att.Hairpin,
		Router:        att.Router,
		Labels:        maps.Clone(att.Labels),
		Interface:     att.Interface,
		DHCP:          att.DHCP,
		Owner:         att.Owner,
		Queues:        att.Queues,
		AllowFrom:     canonicalList(att.AllowFrom),
		AllowTo:       canonicalList(att.AllowTo),

		AllowAddresses: slices.Clone(att.AllowAddresses),
	}
}

// attachmentOf reverses workloadOf, except for Movable. It gives values that were written by hand
// the form in which Attach stores them.
func (m *Manager) attachmentOf(w backup.Workload) workload.Record {
	att := workload.Record{
		ID: w.ID,
		Identity: workload.Identity{
			TAP:           w.TAP,
			Network:       w.Network,
			Addresses:     slices.Clone(w.Addresses),
			DefaultRoute:  w.DefaultRoute || w.FallbackRoute,
			FallbackRoute: w.FallbackRoute,
			Routes:        w.Routes,
			Hairpin:       w.Hairpin,
			Router:        w.Router,
			Labels:        maps.Clone(w.Labels),
			AllowFrom:     canonicalList(w.AllowFrom),
			AllowTo:       canonicalList(w.AllowTo),

			AllowAddresses: slices.Compact(slices.SortedFunc(slices.Values(w.AllowAddresses), netip.Prefix.Compare)),
		},
		Device: workload.Device{
			Interface:    w.Interface,
			Owner:        w.Owner,
			GuestOptions: workload.GuestOptions{DHCP: w.DHCP, Queues: w.Queues},
		},
	}

	first4 := dhcp.FirstIPv4(w.Addresses)
	if w.Gateway.IsValid() {
		att.SharedGateway = netip.PrefixFrom(w.Gateway, first4.Bits())
	}

	mac, _ := net.ParseMAC(w.MAC) // it is valid or empty
	if w.Network != "" {
		mac = netmac.For(first4.Addr())
	}
	att.MAC = mac.String()

	names := m.cfg.Attachments.Names
	att.Names = names.Scoped(att.Network, slices.Clone(w.Names))
	if w.Service != "" {
		att.Service = m.fullName(names.Scoped(att.Network, []string{w.Service})[0])
	}
	return att
}

// fullName returns a name in lower case, and adds the domain to a name without a dot.
func (m *Manager) fullName(name string) string {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if strings.Contains(name, ".") {
		return name
	}
	return name + "." + m.cfg.Domain
}

// canonicalList returns a copy of a list, which may be nil, in the form in which Attach stores it.
func canonicalList(l *allow.List) *allow.List {
	if l == nil {
		return nil
	}

	canonical := new(allow.List)
	if canonical.UnmarshalText([]byte(l.String())) != nil { // the callers have checked the list
		return l
	}
	return canonical
}
