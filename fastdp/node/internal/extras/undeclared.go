package extras

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
)

// Undeclared lists the addresses of the range that a container has added to its interface, although it may not use them.
type Undeclared struct {
	Workload workload.Record
	Addrs    []netip.Addr // sorted, and not empty
}

// Undeclared returns the containers with undeclared addresses, sorted by ID. It compares the addresses of the last
// round with the current records, so a declaration takes effect at once.
func (x *Reserver) Undeclared() (list []Undeclared) {
	if x == nil {
		return nil
	}
	x.mu.Lock()
	defer x.mu.Unlock()

	for port := range x.unusual {
		id, _ := x.cfg.Table.OfPort(port)
		att, known := x.cfg.Table.Get(id)
		if !known || att.Router {
			continue
		}

		var addrs []netip.Addr
		for _, p := range x.actual[port] {
			declares := func(allowed netip.Prefix) bool { return allowed.Contains(p.Addr()) }
			if x.isExtra(att, p) && !slices.ContainsFunc(att.AllowAddresses, declares) {
				addrs = append(addrs, p.Addr())
			}
		}
		if len(addrs) > 0 {
			slices.SortFunc(addrs, netip.Addr.Compare)
			list = append(list, Undeclared{att, slices.Compact(addrs)})
		}
	}

	slices.SortFunc(list, func(a, b Undeclared) int { return cmp.Compare(a.Workload.ID, b.Workload.ID) })
	return list
}
