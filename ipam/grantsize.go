package ipam

import (
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/mesh/peer"
)

// A host that vanishes takes its free addresses with it until they are reclaimed. If hosts vanish faster than
// that, the remaining addresses should be on the hosts that will last longest. No fixed size of grants
// achieves that: small grants suit permanent hosts with short-lived runners, but in a fleet that replaces its
// oldest host they leave the addresses on the next host to go. A donor therefore looks at which hosts were lost.

// losses describes the unreachable owners of a part of the universe.
type losses struct {
	size    addr.Addr // the addresses that they own there
	elders  int       // how many of them are in [state.elders]
	juniors int       // how many are not
}

// lossesIn returns the losses in want.
func (st *state) lossesIn(want addr.Range) (l losses) {
	absent := make(map[peer.Name]bool)
	for _, r := range overlapping(st.ring.Ranges(), want) {
		if !st.known(r.Peer) {
			l.size = l.size.Add(r.Intersect(want).Size())
			absent[r.Peer] = true
		}
	}

	for p := range absent {
		if st.isElder(p) {
			l.elders++
		} else {
			l.juniors++
		}
	}
	return l
}

// isElder reports whether p is known to have been in the cluster for at least as long as this peer.
func (st *state) isElder(p peer.Name) bool {
	_, found := slices.BinarySearch(st.elders, p)
	return found
}

// grantable adjusts the size of a grant from want while hosts disappear faster than their ranges are reclaimed.
func (tr *transfers) grantable(to peer.Name, want, grant addr.Range) addr.Range {
	if grant.Empty() || !slices.ContainsFunc(tr.ring.Owners(), func(p peer.Name) bool { return !tr.known(p) }) {
		return grant
	}

	lost := tr.lossesIn(want)
	switch {
	case lost.size.Less(want.Size().Half()):
		// The losses are no threat yet, so the usual size applies.
	case lost.juniors > 0:
		grant = tr.ration(to, want, grant, lost.juniors)
	case !tr.isElder(to) && tr.supportsEpochs(to) && !tr.isLessReliable(to):
		// Only older hosts were lost, so we will probably go before the recipient.
		most := tr.surplus(want, lost.elders)
		if grant.Size().Less(most.Size()) {
			grant = most
		}
	}
	return tr.keepMajority(to, grant)
}

// ration divides a grant by n, the number of lost hosts. If each new host got half of the rest, twenty lost
// hosts would use up a million addresses. This way it takes thousands. A host that needs more addresses
// doubles its share with each request.
func (tr *transfers) ration(to peer.Name, want, grant addr.Range, n int) addr.Range {
	most := addr.Max(divide(grant.Size(), n), addr.Max(tr.ownedIn(to, want), addr.From64(leastGrant)))
	for most.Less(grant.Size()) {
		grant = tr.ring.Smaller(grant)
	}
	return grant
}

// surplus is the opposite of ration. It returns our largest free range in want, without a part that we keep,
// which is a half divided by n, with n rounded up to a power of two. The result may be empty.
func (tr *transfers) surplus(want addr.Range, n int) (largest addr.Range) {
	for _, part := range addr.Subtract([]addr.Range{want}, tr.excluded.dividing(want)) {
		for r := range tr.free.Within(part) {
			if largest.Size().Less(r.Size()) {
				largest = r
			}
		}
	}

	roundedUp := 2*n - 1 // divide rounds it down to the power of two that is at least n
	kept := addr.Max(divide(largest.Size().Half(), roundedUp), addr.From64(leastGrant))
	largest.Start = largest.Start.Add(kept)
	return largest
}

// divide divides size by the largest power of two that is at most n.
func divide(size addr.Addr, n int) addr.Addr {
	for ; n > 1; n /= 2 {
		size = size.Half()
	}
	return size
}

// keepMajority shrinks a grant until the first voters are elected. The reachable peers, apart from the
// recipient, must keep a majority of the universe for that election, and one grant may use only half of
// their margin.
func (tr *transfers) keepMajority(to peer.Name, grant addr.Range) addr.Range {
	if tr.roster.Active() || !tr.liveness.Enabled() {
		return grant
	}

	// Nothing is reclaimed while a peer lacks support. However, the request of a new peer can overtake
	// the state in which that peer announces its support.
	v := tr.view()
	if p, found := tr.liveness.Unsupporting(v); found && (p != to || tr.ring.HasOwner(to)) {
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
