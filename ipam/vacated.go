package ipam

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// The subnet of a removed network stays divided among the hosts that had its spare addresses. Package
// ipam/network reuses such a vacated subnet, tokens and all, but only if it can reach all of the owners. A
// network that is created during a partition would thus add new tokens every time. The owners therefore give
// each vacated subnet to one voter, its keeper, so that every host has some subnets to itself.

const (
	// vacatedBits is the prefix length of the subnets that package ipam/network chooses.
	vacatedBits = 24
	// maxDefaultBits excludes small default subnets. They have room for only a few networks, and their hosts'
	// ordinary ranges would look like vacated subnets.
	maxDefaultBits = 18
	// gatherInterval is the time between two searches, each of which reads the whole ring.
	gatherInterval = time.Minute
	// maxGathered is how many ranges are given away after one search.
	maxGathered = 32
)

// gather gives our parts of vacated subnets to their keepers. endangers is [spares.endangers].
func (tr *transfers) gather(now time.Time, endangers func(peer.Name, addr.Range) bool) {
	if now.Sub(tr.gathered).Abs() < gatherInterval || !tr.is4() || tr.subnet.Bits() > maxDefaultBits {
		return
	}
	if !tr.roster.Active() || !tr.liveness.HasMajority() || tr.blocked(blocksDonation|holdDown|cutOff) != 0 {
		return
	}
	tr.gathered = now
	voters, inUse := tr.roster.Voters(), slices.Concat(tr.spreadSubnets(), tr.excluded.list)
	given := 0
	for _, parts := range dividedSubnets(tr.ring.Ranges()) {
		subnet := netip.PrefixFrom(parts[0].Start.Netip(true), vacatedBits)
		keeper := keeperOf(subnet, voters)
		claims := func(p netip.Prefix) bool { return p != tr.subnet && p.Overlaps(subnet) }
		if keeper == tr.self || !tr.known(keeper) || !tr.subnet.Overlaps(subnet) || slices.ContainsFunc(inUse, claims) {
			continue
		}
		for _, part := range parts {
			if part.Peer != tr.self || given == maxGathered || !tr.free.Covers(part.Range) || endangers(keeper, part.Range) {
				continue
			}
			if tr.delay.overlaps(part.Range) {
				continue // the keeper would not know that an address was freed recently
			}
			if next, err := tr.ring.Grant(tr.self, keeper, part.Range); err == nil {
				tr.sendGrant(next, keeper, false)
				given++
			}
		}
	}
}

// dividedSubnets returns the ranges of each subnet of vacatedBits that consists of several ranges, all of
// which are unused according to their owners' last reports.
func dividedSubnets(ranges []ring.OwnedRange) (subnets [][]ring.OwnedRange) {
	const size = 1 << (32 - vacatedBits)
	first := -1 // the range at which the current subnet begins; -1 if that subnet is ruled out
	for i, r := range ranges {
		start, end := r.Start.Uint64(), r.End.Uint64()
		if start%size == 0 {
			first = i
		}
		if r.Free != end-start || start/size != (end-1)/size {
			first = -1
		}
		if end%size == 0 && first >= 0 && first < i {
			subnets = append(subnets, ranges[first:i+1])
		}
	}
	return subnets
}

// keeperOf chooses a voter by rendezvous hashing, so that a change of the voters moves few subnets.
func keeperOf(subnet netip.Prefix, voters []peer.Name) peer.Name {
	position := addr.FromPrefix(subnet).Start.Uint64()
	weight := func(p peer.Name) uint64 {
		const odd = 0x9e3779b97f4a7c15
		v := (uint64(p)*odd ^ position) * odd
		return (v ^ v>>32) * odd
	}
	return slices.MaxFunc(voters, func(p, q peer.Name) int { return cmp.Compare(weight(p), weight(q)) })
}
