package movable

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// Problems returns the workloads whose host is unreachable or has another workload with the same ID, and the
// reserved addresses that have or may get a second owner.
func (d *Directory) Problems(attachments []workload.Record) (list []problem.Problem) {
	list = append(d.gatewayConflicts(), d.waitingWorkloads()...)
	records := d.list(Record.Live)
	if len(records) == 0 {
		return list
	}

	// A host with an empty or older disk may have reused the ID before it learned of the record.
	for _, att := range attachments {
		if !att.Movable() && d.IsHere(d.Get(att.ID)) {
			p := problem.WorkloadStranded.New(att.ID, "the movable workload %s belongs on this host, but another workload has its ID", att.ID)
			p.Remedy = "detach " + att.ID + " once; the movable workload is then parked here"
			list = append(list, p)
		}
	}

	for _, att := range attachments {
		r := d.Get(att.ID)
		if att.Phase != workload.Pending && decide(att, r, d.cfg.Bus.Self().Name) == doReport {
			p := problem.WorkloadStranded.New(att.ID, "%s cannot move, because another movable workload on %s has the same ID", att.ID, r.Place())
			p.Remedy = "detach one of them on its host; until then, other hosts may allocate the addresses of this one"
			list = append(list, p)
		}
	}

	self, ring, owners := d.cfg.Bus.Self(), d.readRing(), d.owners()
	for _, att := range attachments {
		if att.Keep && !att.Movable() { // the allocator may have lost the addresses with their range
			for _, p := range att.Addresses {
				owners[p.Addr()] = att.ID
			}
		}
	}

	list = append(list, sharedAddresses(records)...)
	for _, r := range records {
		if _, reachable := d.cfg.Bus.Member(r.Host); !reachable && !r.isGateway() {
			list = append(list, problem.WorkloadStranded.New(r.ID, "the movable workload %s is on %s, which is unreachable", r.ID, r.Place()))
		}
		for _, p := range r.Addresses {
			addr := p.Addr()
			if owner := owners[addr]; owner != "" && owner != r.ID && !IsHolder(owner) {
				list = append(list, problem.AddressConflict.NewConflict(addr.String(), owner+" on "+self.Nickname, r.Owner()))
			}
			if e := ring.entryOf(addr); e.IsKnownPeer && e.Peer != self.Name && !d.holds(e.Peer) {
				list = append(list, problem.AddressUnreserved.New(addr.String(), "%s(%s) may allocate %s, which belongs to %s", e.Peer, e.Nickname, addr, r.Owner()))
			}
		}
	}
	return list
}

// sharedAddresses reports the addresses that two records have. An allocator cannot notice that,
// because it has one holder for all records.
func sharedAddresses(records []Record) (list []problem.Problem) {
	seen := map[netip.Addr]Record{}
	for _, r := range records {
		for _, p := range r.Addresses {
			other, taken := seen[p.Addr()]
			seen[p.Addr()] = r
			if !taken || (r.isGateway() && other.isGateway()) {
				continue
			}

			conflict := problem.AddressConflict.NewConflict(p.Addr().String(), r.Owner(), other.Owner())
			conflict.Remedy = "detach a workload that has the address, and attach it again with its names and access rules"
			list = append(list, conflict)
		}
	}
	return list
}
