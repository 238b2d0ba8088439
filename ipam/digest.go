package ipam

import (
	"bytes"
	"crypto/sha256"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// This file lets anti-entropy compare hashes in place of whole states. A state also describes its sender, and
// serves as evidence that the sender has a certain ring. A peer that waits for any such evidence therefore has
// no digest, and exchanges whole states.

// A wholeState is the [gossip.DigestData] of an Allocator.
type wholeState struct{ update }

var _ gossip.DigestData = wholeState{}

// Digest implements [gossip.DigestData].
func (w wholeState) Digest() []byte {
	a := w.a
	a.mu.Lock()
	settled := a.running && a.core.isSettled()
	is4 := a.core.is4()
	a.mu.Unlock()
	if !settled {
		return nil
	}

	members := a.bus.Members()
	state := a.published.Load().state
	shared := sharedPart(state, members)
	if is4 { // messages about IPv6 rings have neither subnets nor runs
		shared.Subnets = subnetsInUse(state.Subnets, a.now())
		shared.Runs = a.support.current(members)
	}

	sum := sha256.Sum256(wire.Canonical(shared))
	return sum[:]
}

// Diff implements [gossip.DigestData]. Only a whole ring shows which tokens a reclaim has removed.
func (w wholeState) Diff(digest []byte) (gossip.Data, error) {
	if bytes.Equal(w.Digest(), digest) {
		return nil, nil
	}
	return w.update, nil
}

// isSettled reports whether this peer could learn nothing from a neighbour that has the same [sharedPart].
func (c *core) isSettled() bool {
	if len(c.merging.faults) > 0 || c.former != nil {
		return false
	}
	if !c.hasRing() {
		voting := c.boot.voting || (c.boot.elector != nil && c.boot.elector.Known() > 0)
		return !voting && !c.overlaps.HasRing() && c.blocked(released|overlap) == 0
	}

	const doubts = released | overlap | duplicateName | fenced | unconfirmed | cutOff
	if !c.merging.merged || c.blocked(doubts) != 0 {
		return false
	}
	if c.tentative.active || c.merger.Waiting() || len(c.disputes) > 0 {
		return false
	}

	// The peers of a minority pass on their earliest last contact.
	if c.liveness.Enabled() && !c.liveness.HasMajority() {
		return false
	}

	return !c.roster.Busy() && !c.promises.pending()
}

// sharedPart returns the part of a state on which all settled peers converge.
//
// It omits the last contact, which matters only together with a range, and which every message with a
// change of the ring includes. It omits the ages of absences, which each peer advances by itself. It also
// omits the departed peers, which the other peers forget at different times.
func sharedPart(s wire.State, members []gossip.Member) wire.State {
	shared := wire.State{
		Ring:      s.Ring,
		Nicknames: make(map[peer.Name]string),
		Delays:    make(map[peer.Name]time.Duration),
	}
	if s.Ring == nil {
		shared.Ring = ring.New(s.Joining.Universe)
	}

	relevant := make(map[peer.Name]bool, len(members))
	for _, m := range members {
		relevant[m.Name] = true
	}
	for _, t := range shared.Ring.Tokens {
		relevant[t.Peer] = true
		shared.Nicknames[t.Peer] = s.Nicknames[t.Peer]
	}

	if s.Roster != nil && s.Ring != nil { // rosters are merged only together with rings
		for _, p := range s.Roster.Seated() {
			relevant[p] = true
		}
		shared.Roster = sharedRoster(s.Roster, relevant)
	}
	for p, delay := range s.Delays {
		if relevant[p] {
			shared.Delays[p] = delay
		}
	}
	return shared
}

// sharedRoster returns a copy of a roster without its ages, and with only the relevant members.
func sharedRoster(s *roster.State, relevant map[peer.Name]bool) *roster.State {
	shared := *s

	shared.Members = maps.Clone(s.Members)
	maps.DeleteFunc(shared.Members, func(p peer.Name, _ roster.Member) bool { return !relevant[p] })

	shared.Absent = slices.Clone(s.Absent)
	for i := range shared.Absent {
		shared.Absent[i].Age = 0
	}
	return &shared
}

// subnetsInUse returns the subnets that are far from expiring, without their expiry times. A user renews a
// subnet after half of its life. Peers that have not heard of that drop the subnet from their digests
// after three quarters, and so learn of the renewal in time.
func subnetsInUse(subnets []wire.Subnet, now time.Time) (list []wire.Subnet) {
	horizon := now.Add(subnetLife / 4).Unix()
	for _, s := range subnets {
		if s.Expires > horizon {
			list = append(list, wire.Subnet{Prefix: s.Prefix})
		}
	}
	return list
}
