package liveness

import (
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// Members is the membership of the mesh, as the gossip bus reports it.
type Members interface {
	// Reachable reports whether another peer is in the mesh.
	Reachable(peer.Name) bool
	// Count returns the number of peers in the mesh, this one included.
	Count() int
	// Names lists the peers in the mesh, including this peer, in ascending order.
	Names() []peer.Name
}

// View is the cluster at one moment, as one peer sees it.
type View struct {
	Self    peer.Name
	Members Members
	Ring    *ring.Ring
	Usable  []addr.Range // ranges of Self that no other peer claims

	StaleStore bool // the store of Self is known to be lost, or to be an old copy

	// These fields come from package roster.
	Voters      []peer.Name // by seniority; if empty, votes are weighed by address space
	Unavailable []peer.Name // the voters that cannot vote even if they are reachable
	Generation  uint64      // changes with each new roster
	Unsettled   bool        // a ballot is open, or Self is listed as absent
}

// Reachable reports whether p is Self or is in the mesh.
func (v View) Reachable(p peer.Name) bool { return p == v.Self || v.Members.Reachable(p) }

// Shared reports whether any peer other than Self is a seed of the ring or owns a range.
func (v View) Shared() bool {
	owner, sole := v.Ring.SoleOwner()
	return !sole || owner != v.Self
}

// Majority reports whether the peers selected by in are more than half of the voters. The last of an even
// number of voters is not counted. Without voters, the result is [View.OwnsMajority].
func (v View) Majority(in func(peer.Name) bool) bool {
	if len(v.Voters) == 0 {
		return v.OwnsMajority(in)
	}
	counted := v.Voters[:(len(v.Voters)-1)/2*2+1]
	votes := 0
	for _, p := range counted {
		if in(p) {
			votes++
		}
	}
	return 2*votes > len(counted)
}

// ReachesMajority reports whether a majority is reachable and able to vote.
func (v View) ReachesMajority() bool {
	return v.Majority(func(p peer.Name) bool { return v.Reachable(p) && !slices.Contains(v.Unavailable, p) })
}

// reachesMostOwners reports whether more than half of the owners of ranges are reachable, whoever votes.
func (v View) reachesMostOwners() bool {
	owners := v.Ring.Owners()

	reachable := 0
	for _, p := range owners {
		if v.Reachable(p) {
			reachable++
		}
	}

	return 2*reachable > len(owners)
}

// OwnsMajority reports whether the peers selected by in own more than half of the address space, or
// exactly half including the first address. The tie-break ensures that two disjoint sets of peers
// are never both a majority.
func (v View) OwnsMajority(in func(peer.Name) bool) bool {
	sum, first := v.Weigh(in)
	rest := v.Ring.Range.Size().Sub(sum)
	return rest.Less(sum) || rest == sum && first
}

// Weigh returns the number of addresses that the peers selected by in own, and whether the first
// address is among them. Disputed ranges of Self are not counted for any peer.
func (v View) Weigh(in func(peer.Name) bool) (sum addr.Addr, first bool) {
	counts := map[peer.Name]bool{v.Self: false}
	if in(v.Self) {
		for _, r := range v.Usable {
			sum = sum.Add(r.Size())
			first = first || r.Contains(v.Ring.Range.Start)
		}
	}
	for _, p := range v.Ring.Ranges() {
		yes, known := counts[p.Peer]
		if !known {
			yes = in(p.Peer)
			counts[p.Peer] = yes
		}
		if yes {
			sum = sum.Add(p.Size())
			first = first || p.Contains(v.Ring.Range.Start)
		}
	}
	return sum, first
}
