package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/mesh/peer"
)

// maxBroadcastPeers is the size of the largest cluster in which a requested range is broadcast. Every new
// host requests a range and every broadcast carries the whole ring, so each host's traffic would grow with
// the square of the size. In a larger cluster, anti-entropy informs the peers other than the recipient.
const maxBroadcastPeers = 512

// transfers gives our ranges to other peers: when a peer asks for addresses, when we own too large a
// share, when a leaf has a surplus, and when we leave the cluster.
type transfers struct {
	*state
	successors map[peer.Name]int // how often each peer has been given our ranges since the release
	gathered   time.Time         // when gather last searched the ring
	postponed  postponed

	acceptsPatches func(peer.Name) bool // [patchSupport.accepts]
}

// requested handles a peer's request for a range or for a single address (section 2.7).
func (tr *transfers) requested(from peer.Name, want addr.Range, now time.Time) {
	if tr.grantOrIgnore(from, want, now) {
		return
	}

	switch {
	case tr.untraceable(from) && want != addr.Single(want.Start):
		tr.out.queryAll([]peer.Name{from}) // its state may not have reached us yet; it repeats the request
	case tr.dependsOnState(from, want):
		tr.out.queryAll([]peer.Name{from})
		tr.postponed.add(from, want, now)
	default:
		tr.deny(from, want)
	}
}

// dependsOnState reports whether we withhold free addresses in want from a peer only because it is not known to
// support reclaim. Its state may still show that it does.
func (tr *transfers) dependsOnState(from peer.Name, want addr.Range) bool {
	withheld := func(r ring.OwnedRange) bool {
		hasFree := r.Peer == tr.self && tr.free.Count(r.Intersect(want)) != addr.Addr{}
		return hasFree && (tr.untraceable(from) || r.Reclaimed() && !tr.supportsEpochs(from))
	}
	return slices.ContainsFunc(overlapping(tr.ring.Ranges(), want.Intersect(tr.universe)), withheld)
}

// decidePostponed grants or denies the ranges that a peer has requested before its state arrived.
func (tr *transfers) decidePostponed(from peer.Name, list []addr.Range, now time.Time) {
	for _, want := range list {
		if !tr.grantOrIgnore(from, want, now) {
			tr.deny(from, want)
		}
	}
}

// deny tells a peer that it gets no address in want.
func (tr *transfers) deny(to peer.Name, want addr.Range) {
	tr.reportFree(true) // the peer should learn where not to ask
	tr.out.deny(to, want)
}

// grantOrIgnore gives a part of want to a peer, or ignores a request that we may not answer now. It returns false
// if we have nothing to give to that peer.
func (tr *transfers) grantOrIgnore(from peer.Name, want addr.Range, now time.Time) bool {
	if tr.blocked(blocksDonation) != 0 || from == tr.self || tr.promises.cover(from) {
		return true // our ranges must not give a majority to a peer that is being reclaimed
	}
	single := want.Size() == addr.From64(1)
	if single {
		tr.holdDown.AddressRequested(from, now)
	} else if tr.blocked(holdDown) != 0 {
		return true // the peer would allocate addresses that other peers are about to claim
	}
	if single && tr.ring.Owner(want.Start) == from {
		tr.out.update(from) // the peer has missed the ring in which we granted the address
		return true
	}

	grant, ok := tr.chooseGrant(from, want)
	if !ok && single && (tr.concedes(from, want) || tr.yields(from, want.Start)) {
		grant, ok = want, true
	}
	if !ok {
		return false
	}

	next, err := tr.ring.Grant(tr.self, from, grant)
	if err != nil {
		return false
	}
	tr.sendGrant(next, from, single)
	return true
}

// chooseGrant returns the part of want to give to a peer that has requested it. The peer would allocate a
// recently freed address at once, so it gets such addresses only if we have no other addresses to give.
func (tr *transfers) chooseGrant(to peer.Name, want addr.Range) (addr.Range, bool) {
	if tr.delay.overlaps(want) {
		withheld := tr.withhold()
		grant, ok := tr.grantFromFree(to, want)
		tr.putBack(withheld)
		if ok {
			return grant, true
		}
	}
	return tr.grantFromFree(to, want)
}

// grantFromFree is like chooseGrant, but considers the whole free set.
func (tr *transfers) grantFromFree(to peer.Name, want addr.Range) (addr.Range, bool) {
	single := want.Size() == addr.From64(1)
	inside := want.Intersect(tr.universe)

	grant, ok := tr.donation(to, inside)
	if hosts := want.Hosts(); !single && !grant.Overlaps(hosts) { // nobody can allocate it, so it would circulate for ever
		grant, ok = tr.donation(to, hosts.Intersect(tr.universe))
	}
	if tr.canSpareWhole(want) && tr.supportsEpochs(to) {
		grant, ok = want, true
	}
	grant = tr.avoidRisk(inside, grant)
	if !single && tr.isExcludedAddr(grant) { // likewise
		ok = false
	}

	grant = tr.grantable(to, inside, grant)
	return tr.limitForLeaf(to, inside, grant), ok && !tr.untraceable(to)
}

// sendGrant makes next the ring, after a grant to the peer to, and tells that peer and the other peers.
func (tr *transfers) sendGrant(next *ring.Ring, to peer.Name, single bool) {
	isNew := !tr.ring.HasOwner(to)
	toAll := single || tr.members.Count() <= maxBroadcastPeers
	tr.recordGrant(next)
	if tr.liveness.Granted().Announce {
		tr.announce()
	}
	if !isNew {
		tr.out.changes = tr.out.changes || toAll
		tr.out.grant(to)
		return
	}
	// Only the whole state has the nickname and the reclaim delay of the new owner.
	tr.out.broadcast = tr.out.broadcast || toAll
	tr.out.update(to)
}

// concedes reports whether to grant a disputed address to the other claimant, which we do unless it is
// in use here.
func (tr *transfers) concedes(claimant peer.Name, want addr.Range) bool {
	return !tr.taken.Contains(want.Start) && tr.ring.Owner(want.Start) == tr.self && tr.disputes.Covers(claimant, want)
}

// untraceable reports whether a grant to a peer could be reclaimed without that peer's knowledge. This
// is so if no majority is reachable to learn about the grant, and the peer would not let its lease expire
// with ours, because it does not support reclaim or counts another majority.
func (tr *transfers) untraceable(to peer.Name) bool {
	follows := tr.liveness.Supports(to) && (!tr.roster.Active() || tr.roster.Role(to) != roster.Legacy)
	if !tr.liveness.Enabled() || tr.liveness.HasMajority() || tr.alone() || follows {
		return false
	}
	// Nothing is reclaimed at all while an owner does not support it.
	return len(tr.liveness.StoredDelays()) > 0 &&
		!slices.ContainsFunc(tr.ring.Owners(), func(p peer.Name) bool { return p != tr.self && !tr.liveness.Supports(p) })
}
