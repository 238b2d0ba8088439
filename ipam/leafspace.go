package ipam

import (
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// A leaf goes to sleep without notice, so it must never hold many free addresses of a small subnet.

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

// trimAsLeaf gives back free addresses if this peer is a leaf with far more of them than it uses. That happens
// if it has founded the cluster or created a network, and if its donor runs Weave Net or an earlier release.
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
