package multicast

import (
	"slices"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxDirect is the largest number of receivers that each get their own copy of a frame from its source.
	// A full mesh has no more. Larger groups share the work along the broadcast tree.
	maxDirect = 32
	// sustained is the number of frames after which a group's traffic is worth direct paths. It is prime, so
	// that groups which share a counter and send in turn all get their turn.
	sustained = 61
)

// Sent counts the frames that this host has sent to a group. Each time that they amount to sustained
// traffic, it returns the peers that should get them over direct paths.
func (s *Snooper) Sent(group overlay.MAC, frames uint64) []peer.Name {
	if !isSnooped(group) || isSolicitedNode(group) || s.sent[int(group[5])%len(s.sent)].Add(frames)%sustained >= frames {
		return nil
	}
	return s.view().directReceivers(group)
}

// directReceivers returns the other peers that receive a group, or nil if it has to use the tree.
func (v *view) directReceivers(group overlay.MAC) []peer.Name {
	members := v.reachableMembers(group)
	list := slices.Compact(slices.Sorted(slices.Values(append(members, v.wantAll()...))))
	if len(members) == 0 || len(list) > maxDirect {
		return nil
	}
	return slices.DeleteFunc(list, func(p peer.Name) bool { return p == v.tables.Self })
}

// bypassTree replaces next hops of this peer's frames to a group by the receivers behind them. A neighbour
// floods a frame to all receivers in its branch of the tree, so a branch is bypassed only as a whole.
func (v *view) bypassTree(hops []peer.Name, group overlay.MAC) (result []peer.Name) {
	branches := map[peer.Name][]peer.Name{}
	for _, p := range v.directReceivers(group) {
		hop, _ := v.tables.Routes.FloodHop(v.tables.Self, p)
		branches[hop] = append(branches[hop], p)
	}
	for _, hop := range hops {
		branch := branches[hop]
		if len(branch) == 0 || slices.ContainsFunc(branch, func(p peer.Name) bool { return !v.tables.Table(p).Multicast }) {
			branch = []peer.Name{hop}
		}
		result = append(result, branch...)
	}
	return result
}
