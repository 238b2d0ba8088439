package dns

import (
	"net/netip"
	"strings"

	"github.com/overweave/overweave/mesh/peer"
)

// Search returns the live entries that a person may mean by text: the entries with that address, or
// the entries whose names begin with those labels. For example, "db" finds db.weave.local and
// db.shop.weave.local. It ignores case and a trailing dot, and does not apply wildcards. Its cost
// does not depend on the size of the table.
func (t *Table) Search(text string) (entries []Entry) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	if addr, err := netip.ParseAddr(text); err == nil {
		for _, rec := range t.recs.addrs[addr.Unmap()] {
			if !isAnnotation(rec.key.name) {
				entries = append(entries, rec.public())
			}
		}
		return entries
	}

	prefix := lower(fqdn(text))
	label, _, _ := strings.Cut(prefix, ".")
	for _, name := range append([]string{label + "." + t.recs.domain}, t.recs.nested[label]...) {
		n := t.recs.names[name]
		if n == nil || !strings.HasPrefix(name, prefix) {
			continue
		}
		for _, rec := range n.live {
			entries = append(entries, rec.public())
		}
	}
	return entries
}

// EntriesFrom returns the live entries that a peer has registered, in no particular order.
func (t *Table) EntriesFrom(origin peer.Name) (entries []Entry) {
	t.mu.RLock()
	defer t.mu.RUnlock()

	for rec := range t.recs.origins[origin] {
		if rec.Live() && !isAnnotation(rec.key.name) {
			entries = append(entries, rec.public())
		}
	}
	return entries
}

// setNested notes whether a name has live records. Most names are directly below the domain. They
// take no space in the index, because Search can derive them from their first label.
func (r *records) setNested(name string, live bool) {
	if label, rest, _ := strings.Cut(name, "."); rest != r.domain {
		r.nested.Set(label, name, live)
	}
}
