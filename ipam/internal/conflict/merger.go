package conflict

import (
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/internal/liveness"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// Restarting is how long an unreachable owner can still prevent a switch to another ring,
	// because it may only be restarting.
	Restarting = time.Minute
	// settleTime is how long a choice waits if it depends on who is absent. A ring can arrive before the
	// topology, and before our other connections are up. The winner's hold-down lasts longer.
	settleTime = 2 * time.Second
	// expiry is how long a received ring counts as current. It is longer than the gossip interval.
	expiry = time.Minute
	// askEvery is the initial interval between requests for the peers' states. It doubles up to
	// maxDoublings times.
	askEvery     = 5 * time.Second
	maxDoublings = 3
	// maxSampled is how many hosts of each ring are asked whether they really have that ring.
	maxSampled = 4
	// maxReports limits the size of Merger.reports.
	maxReports = 1 << 16
)

// A Merger chooses between two rings that were bootstrapped independently. Such rings assign the
// same addresses to different peers, so they cannot be merged token by token. Instead, the peers of
// one ring must switch to the other ring.
//
// All peers compare the rings by the same facts; see [rank.beats]. A switch only adds a host to the
// winner, so it confirms the choice for the remaining peers. Between two complete clusters of similar
// size the seeds decide.
//
// A Weave Net 2.8 peer never switches, and would be left behind with the losing ring. A peer
// therefore switches only if all reachable owners of its ring have announced that they support
// switching. Otherwise both rings remain.
type Merger struct {
	reports map[peer.Name]report
	pending []*pending // at most maxRings
}

// Offer is a ring that another peer has sent.
type Offer struct {
	Ring     *ring.Ring
	Voters   []peer.Name // of the ring's roster, by seniority
	From     peer.Name   // the peer whose copy of the ring it is; 0 if unknown
	Merges   bool        // that peer supports switching
	Standing Standing
}

// A report summarizes the last offer of a peer.
type report struct {
	ring     uint64 // the ring's ID
	merges   bool
	standing Standing
	received time.Time
}

// pending is a ring to which we may still switch.
type pending struct {
	Offer
	id       uint64
	received time.Time // when the ring was last received
	settleAt time.Time // the end of settleTime; zero once it has passed
	askAt    time.Time // when to ask other peers for their states again
	asked    int       // how often they have been asked
}

// Input is the state of the local peer on which a Merger bases its decisions.
type Input struct {
	liveness.View
	Liveness *liveness.Tracker
	Standing Standing
	Unused   bool // our ring is unused; see [Unused]
	Fixed    bool // never switch: our seeds are configured, and only an operator knows which list is wrong
	Mixed    bool // a reachable peer runs Weave Net or does not reclaim; see [rank.beats]
	Now      time.Time
}

// Decision lists the actions that the caller must carry out.
type Decision struct {
	Switch *Offer      // replace our ring with this ring
	Keep   bool        // our ring has won, and the other peers must learn of it
	Ask    []peer.Name // request the states of these peers
}

// Record notes which ring a peer has, and whether that peer supports switching.
func (m *Merger) Record(offer Offer, now time.Time) {
	if offer.Ring == nil || offer.From == 0 {
		return
	}
	if _, known := m.reports[offer.From]; !known && len(m.reports) >= maxReports {
		return
	}
	if m.reports == nil {
		m.reports = make(map[peer.Name]report)
	}

	id := offer.Ring.ID()
	m.reports[offer.From] = report{id, offer.Merges, offer.Standing, now}

	// If the peer has switched, we must not take the ring that it has left.
	m.pending = slices.DeleteFunc(m.pending, func(x *pending) bool { return x.From == offer.From && x.id != id })
}

// ForgetSupport drops the announcement of a peer that has left the cluster.
func (m *Merger) ForgetSupport(p peer.Name) { delete(m.reports, p) }

// Supports reports whether a peer has announced that it supports switching.
func (m *Merger) Supports(p peer.Name) bool { return m.reports[p].merges }

// Consider evaluates a valid ring over our universe whose seeds differ from ours.
func (m *Merger) Consider(in Input, offer Offer) Decision {
	if in.Fixed {
		return Decision{Keep: true}
	}

	id := offer.Ring.ID()
	i := slices.IndexFunc(m.pending, func(x *pending) bool { return x.id == id })
	if i < 0 && len(m.pending) == maxRings {
		return Decision{}
	}
	if i < 0 {
		i = len(m.pending)
		m.pending = append(m.pending, &pending{id: id, settleAt: in.Now.Add(settleTime)})
	}

	x := m.pending[i]
	x.Offer, x.received = offer, in.Now
	return m.decide(&in, x)
}

// Wins reports whether our ring beats another ring, as far as we know now.
func (m *Merger) Wins(in Input, offer Offer) bool {
	ours, theirs, _ := m.ranks(&in, offer, offer.From)
	return ours.beats(theirs, in.Mixed)
}

// Waiting reports whether we know a ring to which we may still switch.
func (m *Merger) Waiting() bool { return len(m.pending) > 0 }

// Deadline returns when Retry should be called because the wait for the topology ends. ok is false if no
// choice is waiting for that.
func (m *Merger) Deadline() (at time.Time, ok bool) {
	for _, x := range m.pending {
		if !x.settleAt.IsZero() {
			return x.settleAt, true
		}
	}
	return at, false
}

// Forget discards the other rings.
func (m *Merger) Forget() { m.pending = nil }

// Retry evaluates the rings again for which Consider has made no choice.
func (m *Merger) Retry(in Input) (all Decision) {
	m.pending = slices.DeleteFunc(m.pending, func(x *pending) bool { return in.Now.Sub(x.received).Abs() >= expiry })

	for _, x := range slices.Clone(m.pending) {
		d := m.decide(&in, x)
		if d.Switch != nil {
			return d
		}
		all.Keep = d.Keep
		all.Ask = append(all.Ask, d.Ask...)
	}
	return all
}

// decide chooses between our ring and x, or waits. It drops x if our ring wins.
func (m *Merger) decide(in *Input, x *pending) Decision {
	if !in.Now.Before(x.settleAt) {
		x.settleAt = time.Time{}
	}

	settled, sender := x.settleAt.IsZero(), x.From
	if settled {
		sender = 0 // by now the topology tells whether it is reachable
	}
	ours, theirs, unheard := m.ranks(in, x.Offer, sender)

	loses := theirs.beats(ours, in.Mixed)
	winner, loser := ours, theirs
	if loses {
		winner, loser = theirs, ours
	}

	// There is no need to wait if the loser would also lose with all its hosts present.
	tentative := in.Standing.Tentative || x.Standing.Tentative
	certain := !tentative && winner.beats(loser.complete(), in.Mixed)

	// A lone host reports its ring as unused, but corrects that when it meets a dormant peer.
	byUse := loser.unused && !in.Standing.Dormant()

	if !settled && !certain && !byUse {
		if loses {
			unheard = append(unheard, m.blocking(in)...)
		}
		return Decision{Ask: x.ask(unheard, in.Now)}
	}

	if !loses {
		m.pending = slices.DeleteFunc(m.pending, func(other *pending) bool { return other == x })
		return Decision{Keep: theirs.hosts > 0 || in.Reachable(x.From)}
	}
	if blocking := m.blocking(in); len(blocking) > 0 {
		return Decision{Ask: x.ask(blocking, in.Now)}
	}
	return Decision{Switch: &x.Offer}
}

// ranks assigns each reachable host of either ring to the ring that it has now. sender counts as reachable.
// unheard lists a few of the hosts for which we had to go by the tokens.
func (m *Merger) ranks(in *Input, offer Offer, sender peer.Name) (ours, theirs rank, unheard []peer.Name) {
	other := offer.Ring
	ours = rank{ring: in.Ring, unused: in.Unused, majority: m.hasMajority(in, in.Ring, in.Voters)}
	theirs = rank{ring: other, unused: Unused(other), majority: m.hasMajority(in, other, offer.Voters)}
	byID := map[uint64]*rank{in.Ring.ID(): &ours, other.ID(): &theirs}

	ourHosts, theirHosts := hostsOf(in.Ring), hostsOf(other)
	hosts := slices.Concat(ourHosts, theirHosts)
	slices.Sort(hosts)

	sampled := make(map[*rank]int)
	for _, p := range slices.Compact(hosts) {
		if p == in.Self {
			ours.add(in.Standing)
			continue
		}
		if p != sender && !in.Reachable(p) {
			continue
		}

		if last := m.reports[p]; in.Now.Sub(last.received) < expiry {
			if side := byID[last.ring]; side != nil {
				side.add(last.standing)
			}
			continue
		}

		// A host that owns ranges in both rings has left one of them, and we do not know which.
		var side *rank
		if _, found := slices.BinarySearch(theirHosts, p); !found {
			side = &ours
		} else if _, found := slices.BinarySearch(ourHosts, p); !found {
			side = &theirs
		}
		if side != nil {
			side.add(Standing{})
		}

		sampled[side]++
		if sampled[side] <= maxSampled {
			unheard = append(unheard, p)
		}
	}
	return ours, theirs, unheard
}

// hasMajority reports whether most voters of a ring are reachable, and are not known to have another ring.
func (m *Merger) hasMajority(in *Input, r *ring.Ring, voters []peer.Name) bool {
	id := r.ID()
	hasRing := func(p peer.Name) bool {
		if p == in.Self {
			return r == in.Ring
		}

		last := m.reports[p]
		outdated := in.Now.Sub(last.received) >= expiry
		return in.Reachable(p) && (outdated || last.ring == id)
	}

	// Of two voters only the first is counted, but one host says too little about a cluster.
	if len(voters) < 3 {
		missing := func(p peer.Name) bool { return !hasRing(p) }
		return len(voters) > 0 && !slices.ContainsFunc(voters, missing)
	}
	return liveness.View{Voters: voters}.Majority(hasRing)
}

// blocking lists the owners of our ring that have not announced support for switching, and that are
// reachable or may be restarting.
func (m *Merger) blocking(in *Input) (list []peer.Name) {
	for _, p := range in.Ring.Owners() {
		if p != in.Self && !m.Supports(p) && (in.Members.Reachable(p) || restarting(in, p)) {
			list = append(list, p)
		}
	}
	return list
}

// restarting reports whether an unreachable peer may run Weave Net, and was reachable until recently. It
// returns false if reclaiming is disabled, because absences are not tracked then.
func restarting(in *Input, p peer.Name) bool {
	if !in.Liveness.Enabled() || in.Liveness.Supports(p) {
		return false
	}

	since, absent := in.Liveness.AbsentSince(p)
	return !absent || in.Now.Sub(since) < Restarting
}

// ask returns peers if it is time to request their states. A peer announces its ring and its
// support only in its own state, which gossip may take a long time to deliver. Weave Net 2.8 peers
// never announce support, so the requests back off exponentially.
func (x *pending) ask(peers []peer.Name, now time.Time) []peer.Name {
	if len(peers) == 0 || now.Before(x.askAt) {
		return nil
	}

	x.askAt = now.Add(askEvery << min(x.asked, maxDoublings))
	x.asked++
	return peers
}
