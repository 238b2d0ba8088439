package ipam

import (
	"cmp"
	"maps"
	"slices"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// maxHandOvers is how often a released peer gives ranges to the same successor. It keeps ranges from
// circulating for ever if all peers leave at once.
const maxHandOvers = 2

// passOn gives away the ranges that arrive after our release. Their sender had not heard of the release:
// it was leaving too, was answering an earlier request, or had just created the first ring.
func (tr *transfers) passOn(in *ring.Ring) {
	res, err := tr.ring.Merge(in, tr.self, tr.used)
	if err != nil || len(addr.Subtract(res.Ring.Owned(tr.self), tr.ring.Owned(tr.self))) == 0 {
		return
	}
	tr.changeRing(res.Ring)
	if to := tr.successor(tr.members.Names()); to != 0 {
		tr.handOver(to)
	}
}

// handOver gives our ranges to a peer. A peer without support for epochs gets only the ranges that were
// never reclaimed; see [transfers.donation].
func (tr *transfers) handOver(to peer.Name) {
	if tr.successors == nil {
		tr.successors = make(map[peer.Name]int)
	}
	tr.successors[to]++
	give := tr.ring.Transfer
	if !tr.supportsEpochs(to) {
		give = tr.ring.TransferUnreclaimed
	}
	next, moved := give(tr.self, to)
	tr.changeRing(next)
	tr.out.broadcast = true
	tr.out.update(to)
	if len(moved) > 0 {
		tr.log.Info("address ranges released", "peer", tr.name(to))
	}
	if rest := tr.ring.Owned(tr.self); len(rest) > 0 {
		tr.log.Warn("reclaimed address ranges not released: the successor runs Weave Net; take them over from another peer",
			"ranges", len(rest))
	}
}

// successor chooses the peer that gets our ranges (section 1.8), or returns 0. It prefers, in this
// order: a reachable peer; a peer that supports epochs, if we have reclaimed ranges; a peer that we have
// not chosen before, since the earlier choice may be leaving too; a host that is not a leaf; and a peer
// with a low score.
func (tr *transfers) successor(reachable []peer.Name) peer.Name {
	var list []peer.Name
	for _, t := range tr.ring.Tokens {
		list = append(list, t.Peer)
	}
	list = append(list, slices.Sorted(maps.Keys(tr.nicknames))...)
	list = slices.DeleteFunc(list, func(p peer.Name) bool { return p == tr.self || tr.successors[p] == maxHandOvers })
	if len(list) == 0 {
		return 0
	}
	reclaimed := slices.ContainsFunc(tr.ring.Tokens, func(t ring.Token) bool { return t.Peer == tr.self && t.Reclaimed() })
	owned := tr.shares()
	score := tr.scores(list)
	return slices.MinFunc(list, func(p, q peer.Name) int {
		return cmp.Or(trueFirst(slices.Contains(reachable, p), slices.Contains(reachable, q)),
			trueFirst(reclaimed && tr.supportsEpochs(p), reclaimed && tr.supportsEpochs(q)),
			cmp.Compare(tr.successors[p], tr.successors[q]),
			trueFirst(owned[p].isHost && !tr.isLeaf(p), owned[q].isHost && !tr.isLeaf(q)),
			cmp.Compare(score[p], score[q]))
	})
}

// scores returns each peer's share multiplied by a random number. If all departing peers chose the same
// successor, it would soon own the majority, and nothing could be reclaimed without it. Stations get the
// worst score, because they may exit soon.
func (tr *transfers) scores(list []peer.Name) map[peer.Name]float64 {
	owned, out := tr.shares(), make(map[peer.Name]float64, len(list))
	for _, p := range list {
		if out[p] = owned[p].fraction * tr.rand.Float64(); !owned[p].isHost {
			out[p] = 1
		}
	}
	return out
}

// trueFirst orders true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
