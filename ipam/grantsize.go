package ipam

import (
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// grantable shrinks a grant from want while hosts disappear faster than their ranges are reclaimed.
func (tr *transfers) grantable(to peer.Name, want, grant addr.Range) addr.Range {
	if !slices.ContainsFunc(tr.ring.Owners(), func(p peer.Name) bool { return !tr.known(p) }) {
		return grant
	}
	return tr.keepMajority(to, tr.ration(to, want, grant))
}

// ration divides a grant by the number of unreachable owners, once they own half of want. If each new
// host got half of the rest, twenty lost hosts would use up a million addresses. This way it takes
// thousands. A host that needs more addresses doubles its share with each request.
func (tr *transfers) ration(to peer.Name, want, grant addr.Range) addr.Range {
	var lost, owned addr.Addr
	absent := make(map[peer.Name]bool)
	for _, r := range overlapping(tr.ring.Ranges(), want) {
		size := r.Intersect(want).Size()
		if r.Peer == to {
			owned = owned.Add(size)
		} else if !tr.known(r.Peer) {
			lost = lost.Add(size)
			absent[r.Peer] = true
		}
	}
	if lost.Less(want.Size().Half()) {
		return grant
	}
	least := addr.Max(owned, addr.From64(4)) // a peer with single addresses would be taken for a station
	most := grant.Size()
	for n := len(absent); n > 1; n /= 2 {
		most = most.Half()
	}
	for addr.Max(most, least).Less(grant.Size()) {
		grant = tr.ring.Smaller(grant)
	}
	return grant
}

// keepMajority shrinks a grant while votes are weighed by address space. The reachable peers, apart from the
// recipient, must keep a majority of the universe, and one grant may use only half of their margin.
func (tr *transfers) keepMajority(to peer.Name, grant addr.Range) addr.Range {
	v := tr.view()
	if tr.roster.Active() || tr.liveness.Delay(v) == 0 {
		return grant
	}
	have, _ := v.Weigh(func(p peer.Name) bool { return p != to && tr.known(p) })
	half := tr.universe.Size().Half()
	if !half.Less(have) {
		return grant // the majority is lost already
	}
	for spare := have.Sub(half).Half(); spare.Less(grant.Size()) && addr.From64(1).Less(grant.Size()); {
		grant = tr.ring.Smaller(grant)
	}
	return grant
}
