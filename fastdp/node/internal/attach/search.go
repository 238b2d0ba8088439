package attach

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// shortID is the length of the shortest abbreviation of a container's ID.
const shortID = 8

// Search returns the workloads that a person may mean by text, in order of their IDs. See node.Node.Search.
func (m *Manager) Search(text string) []workload.Record {
	list := slices.Concat(lookup(m.Table, m.bySearchKey, searchKey(text)), lookup(m.Table, m.byPort, text))
	if addr, err := netip.ParseAddr(text); err == nil {
		list = append(list, m.WithAddress(addr)...)
	}
	if ns, err := m.machine.Identify(text); err == nil {
		// A parked workload has the path of its namespace, but the namespace may have been created again.
		list = slices.Concat(list, m.withIdentity(ns.Identity), lookup(m.Table, m.bySearchKey, searchKey(ns.Path)))
	}

	list = slices.DeleteFunc(list, func(att workload.Record) bool { return !att.Phase.Exists() })
	slices.SortFunc(list, func(a, b workload.Record) int { return strings.Compare(a.ID, b.ID) })
	return slices.CompactFunc(list, func(a, b workload.Record) bool { return a.ID == b.ID })
}

// indexSearchKeys adds a record to the index of Search, or removes it. The caller must hold t.mu.
func (t *Table) indexSearchKeys(att workload.Record, member bool) {
	names := append([]string{att.ID, overlayip.ParseOwner(att.ID).Container, att.Container, att.Path()}, att.Names...)
	for _, sharer := range att.Sharers {
		names = append(names, sharer.Container)
	}
	if pod, ok := att.Labels[nodeext.LabelPodName]; ok {
		names = append(names, pod, att.Labels[nodeext.LabelPodNamespace]+"/"+pod)
	}

	for _, name := range names {
		t.bySearchKey.Set(searchKey(name), att.ID, member)
	}
}

// searchKey returns the part of a name that all of its abbreviations have in common: the first digits of
// a container's ID, or the first label of a DNS name.
func searchKey(name string) string {
	if _, err := netip.ParseAddr(name); err == nil { // the IDs of Docker's endpoints would all share one key
		return name
	}

	name = strings.ToLower(name)
	if len(name) >= shortID && strings.Trim(name[:shortID], "0123456789abcdef-") == "" {
		return name[:shortID]
	}
	label, _, _ := strings.Cut(name, ".")
	return label
}
