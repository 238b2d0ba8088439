package ipam

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// A leaf goes to sleep without notice, so it must never hold many free addresses of a small subnet. It also loses
// its uplink without notice, and must then still be able to replace its workloads.

// leafSpares is the most free addresses of a small subnet that a leaf requests in advance.
const leafSpares = 8

// leafShare is the divisor of the part of a subnet that a leaf may leave unused in any case. Without this
// margin, a leaf that avoids its recently used addresses would request and return a range for each workload.
const leafShare = 16

// isLessReliable reports whether p is a leaf while this peer is not. Among leaves, the usual rules apply.
func (st *state) isLessReliable(p peer.Name) bool { return st.isLeaf(p) && !st.isLeaf(st.self) }

// limitForLeaf shrinks a grant if it is for a leaf and want is small. The leaf gets one block at first, and
// then doubles its share with each request.
func (tr *transfers) limitForLeaf(to peer.Name, want, grant addr.Range) addr.Range {
	if !tr.isLessReliable(to) || !tr.isSmall(want) {
		return grant
	}

	owned := tr.ownedIn(to, want).Uint64()
	size := addr.From64(max(owned-owned%leastGrant, leastGrant))
	if !size.Less(grant.Size()) {
		return grant
	}

	// The grant may end in the middle of our free addresses. Cutting at their upper end adds only one token,
	// and leaves the rest in one piece.
	last := grant.End.Sub(addr.From64(1))
	own, _ := tr.ring.RangeOf(last)
	above := addr.Range{Start: last, End: addr.Min(own.End, want.End)}
	for _, hole := range tr.excluded.dividing(want) {
		if last.Less(hole.Start) {
			above.End = addr.Min(above.End, hole.Start)
		}
	}

	end := grant.End
	for free := range tr.free.Within(above) {
		end = addr.Max(end, blockOf(free.End).Start)
		break
	}
	return addr.Range{Start: end.Sub(size), End: end}
}

// stockAsLeaf asks for more addresses in the small subnets in which this peer is a leaf with fewer free addresses
// than workloads.
func (sp *spares) stockAsLeaf(now time.Time) {
	if sp.disabled || !sp.isLeaf(sp.self) || sp.blocked(blocksAllocation) != 0 {
		return
	}

	for _, s := range sp.smallSubnets() {
		if !sp.isShortOfSpares(s) {
			continue
		}

		// Other leaves are no donors, because they would ask for the addresses back. The last addresses of a
		// subnet stay where every host can get them.
		for _, donor := range sp.stocks(sp.ring.Ranges(), s.subnet) {
			if donor.free > leafSpares && !sp.isLeaf(donor.peer) && sp.members.Reachable(donor.peer) && sp.history.mayAsk(donor, now) {
				sp.out.request(request{want: donor.want, to: []peer.Name{donor.peer}})
				sp.history.ask(donor.peer, now)
				break
			}
		}
	}
}

// isShortOfSpares reports whether we have fewer free addresses in a subnet than workloads, and fewer than leafSpares.
func (p *pool) isShortOfSpares(s smallSubnet) bool {
	hosts := addr.FromPrefix(s.subnet).Hosts()
	var free uint64
	for _, part := range s.parts {
		free += p.free.Count(part.Intersect(hosts)).Uint64()
	}
	if free >= leafSpares {
		return false
	}

	// A replaceable address belongs to the host itself, which never needs a second address.
	var workloads uint64
	for ip, owner := range p.allocated.owners {
		if s.contains(ip) && (p.replaceable == nil || !p.replaceable(owner)) {
			workloads++
		}
	}
	return free < workloads
}

// trimAsLeaf gives back free addresses if this peer is a leaf with far more of them than it uses. That happens
// if it has founded the cluster or created a network, and if its donor runs Weave Net.
func (tr *transfers) trimAsLeaf() {
	if !tr.isLeaf(tr.self) {
		return
	}

	var recipients []peer.Name
	var ranges []ring.OwnedRange
	for _, s := range tr.smallSubnets() {
		var used, free uint64
		for _, part := range s.parts {
			used += tr.taken.Count(part).Uint64()
			free += tr.free.Count(part).Uint64()
		}

		// The thresholds are twice the reserve, so that a grant which doubles our share stays here.
		reserve := max(used+uint64(len(tr.recent.freed[s.subnet])), leastGrant)
		size := addr.FromPrefix(s.subnet).Intersect(tr.universe).Size().Uint64()
		if free <= max(2*reserve, size/leafShare) {
			continue
		}

		if ranges == nil {
			recipients = tr.recipients()
			ranges = tr.ring.Ranges()
		}
		if len(recipients) == 0 {
			return
		}

		to, spares := tr.shareWithFewest(recipients, tr.stocks(ranges, s.subnet))
		if free > 2*spares {
			tr.giveBack(to, tr.unneeded(s, int(max(reserve, spares))))
		}
	}
}

// shareWithFewest returns the recipient that has the fewest free addresses in a subnet. It also returns how many
// addresses this peer must keep, so that the subnet does not depend on that recipient; see [spares.atRisk].
func (tr *transfers) shareWithFewest(recipients []peer.Name, stocks []stock) (to peer.Name, keep uint64) {
	free := make(map[peer.Name]uint64, len(stocks))
	var total uint64
	for _, s := range stocks {
		if tr.known(s.peer) {
			free[s.peer] = s.free
			total += s.free
		}
	}

	to = slices.MinFunc(recipients, func(p, q peer.Name) int { return int(free[p]) - int(free[q]) })
	needed, elsewhere := total/spareShare, total-free[to]-free[tr.self]
	return to, needed - min(needed, elsewhere)
}
