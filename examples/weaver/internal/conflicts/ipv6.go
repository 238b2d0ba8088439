package conflicts

import (
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
)

// ipv6Conflicts returns the conflicts in the status of the IPv6 allocator. Both hosts see a duplicate
// there, so it needs no notices.
func (m *Monitor) ipv6Conflicts(r *api.Report) (list []api.Conflict) {
	st, self := r.IPv6, hostName(r, r.Router.Name)
	if st == nil {
		return nil
	}
	running := func(id string) bool {
		att, known := m.cfg.Attachment(id)
		return !known || m.cfg.Running(att)
	}
	for _, p := range slices.Sorted(maps.Keys(st.Peers)) {
		if other := hostName(r, p); st.Range.IsValid() && st.Peers[p] != st.Range {
			list = append(list, api.Conflict{
				Kind: api.ConflictRing, Subject: st.Range.String(), Owners: [2]string{self, other},
				Remedy: fmt.Sprintf("%s uses %s instead, so give all hosts the same --ipv6 and --ipalloc-range", other, st.Peers[p]),
			})
		}
	}
	for _, d := range st.Duplicates {
		if local := m.describe(d.Owner) + " on " + self; running(d.Owner) {
			list = append(list, api.Conflict{
				Kind: api.ConflictAddress, Subject: d.Addr.Addr().String(), Owners: [2]string{local, hostName(r, d.Peer)},
				Remedy: "restart " + local + " with another address",
			})
		}
	}
	return list
}
