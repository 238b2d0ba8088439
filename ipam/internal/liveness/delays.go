package liveness

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// maxPeers limits the number of delays that are learned second-hand.
const maxPeers = 1 << 16

// Delay returns how long a peer must be unreachable before its ranges are reclaimed. That is the
// longest delay of any owner or reachable peer. Delay returns 0 if any of those peers does not
// support reclaim.
func (t *Tracker) Delay(v View) time.Duration {
	if _, found := t.Unsupporting(v); found {
		return 0
	}
	longest := t.delay
	for _, p := range ownersAndMembers(v) {
		longest = max(longest, t.delays[p])
	}
	return longest
}

// ownersAndMembers lists the owners, and the reachable peers.
func ownersAndMembers(v View) []peer.Name { return slices.Concat(v.Ring.Owners(), v.Members.Names()) }

// Unsupporting returns the first owner or reachable peer that does not support reclaim, if there is one.
func (t *Tracker) Unsupporting(v View) (p peer.Name, found bool) {
	list := ownersAndMembers(v)
	i := slices.IndexFunc(list, func(p peer.Name) bool { return p != v.Self && !t.Supports(p) })
	if i < 0 {
		return 0, false
	}
	return list[i], true
}

// Supports reports whether another peer supports reclaim.
func (t *Tracker) Supports(p peer.Name) bool { return t.delays[p] != 0 }

// lease returns how long after the last contact we may rely on our ranges, which is half of the
// shortest delay of any owner. Our own delay is not enough, because the peers that reclaim our
// ranges wait for the longest delay that they know of, and they may not know ours.
func (t *Tracker) lease(v View) time.Duration {
	shortest := t.delay
	for _, p := range v.Ring.Owners() {
		if d := t.delays[p]; d > 0 {
			shortest = min(shortest, d)
		}
	}
	return shortest / 2
}

// LearnDelays merges the reclaim delays that the peer from has sent. from is 0 if the sender is
// unknown. A peer's report of its own delay always applies. Its reports about other peers apply
// only to peers whose delay is still unknown.
func (t *Tracker) LearnDelays(self, from peer.Name, received map[peer.Name]time.Duration) (fx Effects) {
	next := t.delays
	set := func(p peer.Name, d time.Duration) {
		if !fx.Announce { // the old map may be in use by a state that is being sent
			next, fx.Announce = maps.Clone(t.delays), true
			if next == nil {
				next = make(map[peer.Name]time.Duration)
			}
		}
		next[p] = d
		if d == 0 {
			delete(next, p)
		}
	}
	for p, d := range received {
		if _, known := t.delays[p]; p != self && p != from && !known && len(next) < maxPeers {
			set(p, d)
		}
	}
	if from != 0 && from != self && received[from] != t.delays[from] {
		set(from, received[from])
	}
	t.delays = next
	return fx
}

// Contradicted returns a few reachable peers for which received has another delay than we know. Only such a
// peer can say which delay is current, and it may never be our neighbour.
func (t *Tracker) Contradicted(members Members, received map[peer.Name]time.Duration) (ask []peer.Name) {
	// After a change of the delay on all hosts, each host must not ask all other hosts at once.
	const most = 4

	for p, d := range received {
		if known := t.delays[p]; known != 0 && known != d && members.Reachable(p) {
			ask = append(ask, p)
		}
	}

	slices.Sort(ask)
	return ask[:min(len(ask), most)]
}

// ForgetDelays drops the delays of peers that are unreachable, and neither owners nor voters.
func (t *Tracker) ForgetDelays(v View) (fx Effects) {
	owners := v.Ring.Owners()
	var gone []peer.Name
	for p := range t.delays {
		_, owns := slices.BinarySearch(owners, p)
		if _, absent := t.absent[p]; !owns && !absent && !v.Members.Reachable(p) && !slices.Contains(v.Voters, p) {
			gone = append(gone, p)
		}
	}
	if len(gone) == 0 {
		return fx
	}
	t.delays = maps.Clone(t.delays)
	for _, p := range gone {
		delete(t.delays, p)
	}
	return Effects{Announce: true}
}
