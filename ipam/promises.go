package ipam

import (
	"maps"
	"time"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// Up to release 0.9, peers whose roster has no voters reclaim ranges by another protocol. A proposer announces the
// peers to reclaim under a new round number, and takes their ranges once the owners of most of the address space
// have promised to agree. This peer neither proposes nor promises. It only honours what its store says:
//
//   - The proposer may have acted on a stored promise without our knowledge. We therefore keep announcing the
//     promise, which tells a listed peer that our ring is no confirmation of its ranges. The promise also
//     blocks the first roster; see roster.Reclaiming.
//   - Other peers may hold promises to our previous run. We release them by announcing a later round.
//
// A stored promise ends when the proposer's ring arrives with a later round, or when the proposer has been removed.

// promises holds this peer's part in that protocol. The zero value has no promises.
type promises struct {
	round uint64
	held  map[peer.Name]wire.Proposal // by proposer
}

// storedPromises returns the round and the promises in a stored state.
func storedPromises(s wire.SavedState) promises {
	// Beside a roster, the round 0 marks a copy of the list of absent peers, which binds nobody.
	if s.Roster != nil {
		maps.DeleteFunc(s.Promises, func(_ peer.Name, x wire.Proposal) bool { return x.Round == 0 })
	}

	return promises{round: s.Round, held: s.Promises}
}

// nextRound withdraws any proposal of a previous run. The round is at least the Unix time, so that it exceeds the
// previous rounds even if the store was lost.
func (ps *promises) nextRound(now time.Time) {
	ps.round = max(ps.round+1, uint64(max(now.Unix(), 0)))
}

// announcement returns a copy of the round and the promises.
func (ps *promises) announcement() wire.Announcement {
	return wire.Announcement{Proposal: wire.Proposal{Round: ps.round}, Promises: maps.Clone(ps.held)}
}

// pending reports whether this peer holds a promise.
func (ps *promises) pending() bool { return len(ps.held) > 0 }

// cover reports whether this peer has promised that the ranges of p may be reclaimed.
func (ps *promises) cover(p peer.Name) bool { return wire.Announcement{Promises: ps.held}.Includes(p) }

// drop forgets all promises. They do not apply to another ring, or once the roster has voters.
func (ps *promises) drop() { ps.held = nil }

// tickPromises asks the proposers whether they have begun a later round, because gossip brings only the states of
// our neighbours. It ends the promises to proposers that have been removed.
func (rc *recovery) tickPromises() {
	for p := range rc.promises.held {
		switch {
		case !rc.known(p) && !rc.ring.HasOwner(p):
			rc.endPromise(p)
		case rc.known(p) && rc.liveness.Supports(p):
			rc.out.queryAll([]peer.Name{p})
		}
	}
}

// receiveRound ends our promise to the sender of a state if the sender has begun a later round. The caller must
// have merged the state's ring, which shows whether the sender has acted on the promise.
func (rc *recovery) receiveRound(s wire.State) {
	promised, held := rc.promises.held[s.CopyOf]
	if held && s.Reclaim.Round > promised.Round {
		rc.endPromise(s.CopyOf)
	}
}

// endPromise drops our promise to a proposer, and announces that.
func (rc *recovery) endPromise(proposer peer.Name) {
	delete(rc.promises.held, proposer)
	rc.roster.Declare(rc.self, rc.currentRole())
	rc.announce()
}
