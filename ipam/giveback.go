package ipam

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/space"
	"github.com/overweave/overweave/mesh/peer"
)

// An absent host keeps its free addresses until they are reclaimed, and a few such hosts can exhaust a small
// subnet. A leaf is often absent, so it gives back the addresses that it does not need. This file decides
// which addresses those are, and who may get them. leafspace.go decides when.

// maxSmallSubnet is the size of the largest small subnet. Each host that gives back a part of its ranges may add
// permanent tokens to the ring, and only the size of the subnet limits their number. For a larger subnet,
// see grantsize.go.
const maxSmallSubnet = 4096

// isSmall reports whether the part of r inside the universe is no larger than a small subnet, and not empty.
func (p *pool) isSmall(r addr.Range) bool {
	r = r.Intersect(p.universe)
	return !r.Empty() && r.Size().Uint64() <= maxSmallSubnet
}

// blockOf returns the aligned block of leastGrant addresses that contains a. Hosts keep whole blocks, so that
// a subnet does not end up with a token for each address.
func blockOf(a addr.Addr) addr.Range {
	start := a.Sub(addr.From64(a.Words()[1] % leastGrant))
	return addr.Range{Start: start, End: start.Add(addr.From64(leastGrant))}
}

// A smallSubnet is a small subnet in which this peer owns addresses.
type smallSubnet struct {
	subnet netip.Prefix
	parts  []addr.Range // the subnet without the smaller subnets inside it, which are listed separately
}

// contains reports whether an address lies in the parts of the subnet.
func (s smallSubnet) contains(ip netip.Addr) bool {
	inPart := func(r addr.Range) bool { return r.Contains(addr.FromNetip(ip)) }
	return s.subnet.Contains(ip) && slices.ContainsFunc(s.parts, inPart)
}

// smallSubnets lists the small subnets in which this peer owns addresses, in ascending order.
func (st *state) smallSubnets() (list []smallSubnet) {
	all := st.spreadSubnets()
	for i, subnet := range all {
		whole := addr.FromPrefix(subnet)
		if !st.isSmall(whole) || !slices.ContainsFunc(st.usable, whole.Overlaps) {
			continue
		}

		parts := st.requestable(subnet)
		for _, inner := range all[i+1:] {
			if !subnet.Overlaps(inner) {
				break
			}
			parts = addr.Subtract(parts, []addr.Range{addr.FromPrefix(inner)})
		}
		list = append(list, smallSubnet{subnet, parts})
	}
	return list
}

// unneeded returns our free addresses in a small subnet, in ascending order, except for a reserve. The reserve has
// at least the given number of addresses, and enough to return to the recent peak use without other peers.
func (p *pool) unneeded(s smallSubnet, least int) (ranges []addr.Range) {
	whole := addr.FromPrefix(s.subnet)
	var rest space.Set
	for _, part := range s.parts {
		for r := range p.free.Within(part) {
			rest.Add(r)
		}
	}

	missing := max(least, len(p.recent.freed[s.subnet]))
	keep := func(block addr.Range) {
		for a := block.Start; a.Less(block.End); a = a.Next() {
			if rest.Contains(a) && p.isAvailable(a.Netip(p.is4()), s.subnet) {
				missing--
			}
		}
		rest.Remove(block)
	}

	for r := range p.taken.Within(whole) {
		keep(addr.Range{Start: blockOf(r.Start).Start, End: blockOf(r.End.Sub(addr.From64(1))).End})
	}

	// The addresses of an enclosing subnet may lie in this subnet too.
	for subnet, list := range p.recent.freed {
		if !subnet.Overlaps(s.subnet) {
			continue
		}
		for _, f := range list {
			if a := addr.FromNetip(f.ip); rest.Contains(a) {
				keep(blockOf(a))
			}
		}
	}

	// Another peer would not delay the reuse of these addresses.
	for _, f := range p.delay.freed {
		if a := addr.FromNetip(f.ip); rest.Contains(a) {
			keep(blockOf(a))
		}
	}

	// Some recently freed addresses may have gone to other peers since.
	for a, ok := rest.First(whole); ok && missing > 0; a, ok = rest.First(whole) {
		keep(blockOf(a))
	}
	return slices.Collect(rest.Within(whole))
}

// recipients lists the peers that may be given addresses which they have not requested, in random order.
// It is empty if this peer may not give addresses away now.
func (tr *transfers) recipients() []peer.Name {
	// A peer without a majority still donates. Its cluster reclaims nothing, and needs the addresses all the more.
	if tr.blocked(blocksDonation|holdDown) != 0 {
		return nil
	}

	owned := tr.shares()
	list := slices.DeleteFunc(tr.ring.Owners(), func(p peer.Name) bool {
		if p == tr.self || !owned[p].isHost || !tr.members.Reachable(p) {
			return true
		}
		return !tr.isDependable(p) || tr.untraceable(p) || tr.promises.cover(p)
	})
	tr.rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

// isDependable reports whether a peer can be expected to stay, and to handle any range. Weave Net
// cannot own reclaimed ranges, and would use a network's addresses for its default subnet.
func (tr *transfers) isDependable(p peer.Name) bool {
	if tr.isLeaf(p) {
		return false
	}
	if role := tr.roster.Role(p); role != roster.Legacy {
		return role == roster.Candidate
	}

	// Peers have no roles if reclaiming is disabled. Unlike Weave Net, they still accept patches.
	return !tr.is4() || tr.acceptsPatches(p)
}

// giveBack grants free ranges to a peer.
func (tr *transfers) giveBack(to peer.Name, ranges []addr.Range) {
	tr.reportFree(true) // a token that changes hands keeps its number of free addresses

	next := tr.ring
	for _, r := range ranges {
		// Other peers would take a peer without ranges for a peer that was removed.
		granted, err := next.Grant(tr.self, to, r)
		if err == nil && granted.HasOwner(tr.self) {
			next = granted
		}
	}

	if next != tr.ring {
		tr.sendGrant(next, to, false)
	}
}
