package diagnosis

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/base/dnsalias"
)

// changedNames collects the DNS names that have changed since the event recorder last looked, so that the
// recorder need not read all names. It is safe for concurrent use.
type changedNames struct {
	mu    sync.Mutex
	names map[string]bool // nil until the first call of take
}

// NameChanged implements node.Hooks.NameChanged.
func (s *Service) NameChanged(name string) {
	s.names.mu.Lock()
	defer s.names.mu.Unlock()
	if s.names.names != nil {
		s.names.names[name] = true
	}
}

// take returns the next value of events.State.Names. The table may be nil.
func (c *changedNames) take(table *dns.Table) map[string]string {
	if table == nil {
		return nil
	}

	// The table is read after the swap, so a concurrent change is either seen now or noted for the next call.
	c.mu.Lock()
	names := c.names
	c.names = map[string]bool{}
	c.mu.Unlock()

	if names == nil {
		names = map[string]bool{}
		for _, e := range table.Entries() {
			names[strings.ToLower(e.Hostname)] = true
		}
	}

	result := make(map[string]string, len(names))
	for name := range names {
		var addrs []string
		for _, e := range table.EntriesOf(name) {
			addrs = append(addrs, e.Addr.String())
		}
		slices.Sort(addrs)
		result[name] = strings.Join(slices.Compact(addrs), " ")
	}
	return result
}

// resolve returns the addresses of a name in the cluster's DNS, given with or without the domain.
func (s *Service) resolve(name string) (addrs []netip.Addr) {
	table := s.cfg.Names
	if table == nil {
		return nil
	}

	name = strings.TrimSuffix(name, ".") + "."
	name = dnsalias.Canonical(strings.ToLower(name), table.Domain())
	for _, e := range slices.Concat(table.EntriesOf(name), table.EntriesOf(name+table.Domain())) {
		addrs = append(addrs, e.Addr)
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}
