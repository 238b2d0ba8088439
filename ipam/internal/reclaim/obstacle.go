package reclaim

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// ObstacleKind is a reason why unreachable peers are not reclaimed.
type ObstacleKind uint8

const (
	// NoObstacle means that nothing blocks a reclaim.
	NoObstacle ObstacleKind = iota
	// NoMajority means that the reachable peers are no majority.
	NoMajority
	// Unsupported means that Peer does not support reclaim.
	Unsupported
	// NoAnswer means that Peer has not responded to the proposer's requests for its ring.
	NoAnswer
	// NoEpochLeft means that all tokens of Peer have reached the last epoch.
	NoEpochLeft
	// ProposerIdle means that Proposer should have reclaimed the ranges of Peer some time ago.
	ProposerIdle
)

// An Obstacle explains why a reclaim cannot proceed. Kind determines which peers are set.
type Obstacle struct {
	Kind           ObstacleKind
	Peer, Proposer peer.Name
}

// Obstacle returns the first reason why unreachable peers are not reclaimed.
func (r *Reclaimer) Obstacle(in Input) Obstacle {
	if !in.Majority(in.Reachable) {
		return Obstacle{Kind: NoMajority}
	}
	if p, found := in.Liveness.Unsupporting(in.View); found {
		return Obstacle{Kind: Unsupported, Peer: p}
	}
	if r.collection != nil && len(r.collection.late) > 0 {
		return Obstacle{Kind: NoAnswer, Peer: r.collection.late[0]}
	}
	delay := in.Liveness.Delay(in.View)
	owners := in.Ring.Owners()
	proposer := slices.IndexFunc(owners, in.Reachable)
	for _, p := range owners {
		since, absent := in.Liveness.AbsentSince(p)
		switch due := since.Add(delay); {
		case !absent || in.Now.Before(due):
		case !in.Ring.CanReclaim(p):
			return Obstacle{Kind: NoEpochLeft, Peer: p}
		case len(in.Voters) == 0 && proposer >= 0 && owners[proposer] != in.Self && in.Now.Sub(due) > 2*in.Liveness.Settle():
			return Obstacle{Kind: ProposerIdle, Peer: p, Proposer: owners[proposer]}
		}
	}
	return Obstacle{}
}
