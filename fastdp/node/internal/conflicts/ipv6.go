package conflicts

import (
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// ipv6Conflicts returns the conflicts in the status of the IPv6 allocator. Both hosts see a duplicate
// there, so it needs no notices.
func (m *Monitor) ipv6Conflicts(s *diagnose.Snapshot) (list []problem.Problem) {
	st, self := s.IPAM6, hostName(s, s.Mesh.Name)
	if st == nil {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(st.Peers)) {
		if other := hostName(s, name); st.Range.IsValid() && st.Peers[name] != st.Range {
			p := problem.RingConflict.NewConflict(st.Range.String(), self, other)
			p.Text = fmt.Sprintf("ring conflict: the IPv6 range is %s on %s and %s on %s", st.Range, self, st.Peers[name], other)
			list = append(list, withRemedy(p, "give all hosts the same IPv6 settings and the same %s", nodeext.TermRange))
		}
	}
	for _, d := range st.Duplicates {
		if local := m.cfg.Describe(d.Owner) + " on " + self; !m.cfg.Exited(d.Owner) {
			p := problem.AddressConflict.NewConflict(d.Addr.Addr().String(), local, hostName(s, d.Peer))
			list = append(list, withRemedy(p, "restart %s with another address", local))
		}
	}
	return list
}
