package movable

import (
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/compose/diagnose"
)

// Problems returns the workloads whose host is unreachable, and the reserved addresses that have or may get a
// second owner.
func (d *Directory) Problems() (list []problem.Problem) {
	records := d.list(Record.Live)
	if len(records) == 0 {
		return nil
	}
	self, ring, owners := d.cfg.Bus.Self(), d.readRing(), d.owners()
	for _, r := range records {
		if _, reachable := d.cfg.Bus.Member(r.Host); !reachable && !r.isGateway() {
			list = append(list, problem.WorkloadStranded.New(r.ID, "the movable workload %s is on %s, which is unreachable", r.ID, r.Place()))
		}
		for _, p := range r.Addresses {
			addr := p.Addr()
			if owner := owners[addr]; owner != "" && owner != r.ID && !IsHolder(owner) {
				list = append(list, diagnose.Conflict(problem.AddressConflict, addr.String(), owner+" on "+self.Nickname, r.Owner()))
			}
			if e := ring.entryOf(addr); e.IsKnownPeer && e.Peer != self.Name && !d.holds(e.Peer) {
				list = append(list, problem.AddressUnreserved.New(addr.String(), "%s(%s) may allocate %s, which belongs to %s", e.Peer, e.Nickname, addr, r.Owner()))
			}
		}
	}
	return list
}
