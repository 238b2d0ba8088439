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
	// expiry is how long a better ring is remembered after it was last received. It is longer than
	// the gossip interval.
	expiry = time.Minute
	// askEvery is the initial interval between requests for the peers' states. It doubles up to
	// maxDoublings times.
	askEvery     = 5 * time.Second
	maxDoublings = 3
	// maxSupporting limits the size of Merger.supporting.
	maxSupporting = 1 << 16
)

// A Merger chooses between two rings that were bootstrapped independently. Such rings assign the
// same addresses to different peers, so they cannot be merged token by token. Instead, the peers of
// one ring must switch to the other ring.
//
// An [Unused] ring loses to a ring that is in use. Otherwise the ring with more seeds wins, and a
// tie goes to the lower list of seeds. Seeds never change, so all peers make the same choice,
// whenever and in whatever order they receive the rings. Every switch leads to a better ring, so
// there are no cycles, and all peers end up with the best ring.
//
// A Weave Net 2.8 peer never switches, and would be left behind with the losing ring. A peer
// therefore switches only if all reachable owners of its ring have announced that they support
// switching. Otherwise both rings remain.
type Merger struct {
	supporting map[peer.Name]struct{} // the peers that support switching
	pending    *pending
}

// Offer is a ring that another peer has sent.
type Offer struct {
	Ring   *ring.Ring
	From   peer.Name // the peer whose copy of the ring it is; 0 if unknown
	Merges bool      // that peer supports switching
}

// pending is a better ring, to which we will switch once all owners of our ring support switching.
type pending struct {
	Offer
	received time.Time // when the ring was last received
	askAt    time.Time // when to ask the blocking owners again
	asked    int       // how often they have been asked
}

// Input is the state of the local peer on which a Merger bases its decisions.
type Input struct {
	liveness.View
	Liveness *liveness.Tracker
	Unused   bool // our ring is unused; see [Unused]
	Fixed    bool // never switch: our seeds are configured, and only an operator knows which list is wrong
	Now      time.Time
}

// better reports whether a ring with the seeds a wins against a ring with the seeds b.
func better(a, b []peer.Name) bool {
	if len(a) != len(b) {
		return len(a) > len(b)
	}
	return slices.Compare(a, b) < 0
}

// Unused reports whether a ring has a single seed that still owns all ranges, and whether its
// tokens show no address in use.
func Unused(r *ring.Ring) bool {
	_, sole := r.SoleOwner()
	return sole && !r.InUse()
}

// prefers reports whether other should replace our ring.
func (in *Input) prefers(other *ring.Ring) bool {
	if in.Fixed || other.Check() != nil || other.Range != in.Ring.Range {
		return false
	}
	if theirs := Unused(other); in.Unused != theirs {
		return in.Unused
	}
	return better(other.Seeds, in.Ring.Seeds)
}

// RecordSupport records whether a peer supports switching, according to a state that it has sent.
// Only a state with a ring carries that flag, so a state without a ring does not withdraw the
// support.
func (m *Merger) RecordSupport(from peer.Name, hasRing, merges bool) {
	if hasRing && !merges {
		delete(m.supporting, from)
	} else if merges && from != 0 && len(m.supporting) < maxSupporting {
		if m.supporting == nil {
			m.supporting = make(map[peer.Name]struct{})
		}
		m.supporting[from] = struct{}{}
	}
}

// ForgetSupport drops the announcement of a peer that has left the cluster.
func (m *Merger) ForgetSupport(p peer.Name) { delete(m.supporting, p) }

// Supports reports whether a peer has announced that it supports switching.
func (m *Merger) Supports(p peer.Name) bool { _, ok := m.supporting[p]; return ok }

// Consider evaluates a ring whose seeds differ from ours. If change is true, the caller must
// replace our ring with it. Otherwise the caller must request the states of the peers in ask.
func (m *Merger) Consider(in Input, offer Offer) (change bool, ask []peer.Name) {
	if !in.prefers(offer.Ring) {
		return false, nil
	}
	if len(m.blocking(&in)) == 0 {
		return true, nil
	}
	x := m.pending
	if x == nil || better(offer.Ring.Seeds, x.Ring.Seeds) {
		x = &pending{}
		m.pending = x
	} else if !slices.Equal(offer.Ring.Seeds, x.Ring.Seeds) {
		return false, nil
	}
	x.Offer, x.received = offer, in.Now
	return false, m.ask(&in)
}

// Waiting reports whether we know a better ring but cannot switch to it yet.
func (m *Merger) Waiting() bool { return m.pending != nil }

// Forget discards the better ring.
func (m *Merger) Forget() { m.pending = nil }

// Retry returns the better ring if we can switch to it now, and otherwise the peers to ask for
// their states. It may be called only if Waiting reports true.
func (m *Merger) Retry(in Input) (offer *Offer, ask []peer.Name) {
	x := m.pending
	switch {
	case !in.prefers(x.Ring) || in.Now.Sub(x.received) >= expiry:
		m.pending = nil
		return nil, nil
	case len(m.blocking(&in)) == 0:
		return &x.Offer, nil
	}
	return nil, m.ask(&in)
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

// restarting reports whether an unreachable peer was reachable until recently. It returns false if
// reclaiming is disabled, because absences are not tracked then.
func restarting(in *Input, p peer.Name) bool {
	since, absent := in.Liveness.AbsentSince(p)
	return in.Liveness.Enabled() && (!absent || in.Now.Sub(since) < Restarting)
}

// ask returns the blocking owners if it is time to request their states. A peer announces its
// support only in its own state, which gossip may take a long time to deliver. Weave Net 2.8 peers
// never announce support, so the requests back off exponentially.
func (m *Merger) ask(in *Input) []peer.Name {
	x := m.pending
	if in.Now.Before(x.askAt) {
		return nil
	}
	x.askAt = in.Now.Add(askEvery << min(x.asked, maxDoublings))
	x.asked++
	return m.blocking(in)
}
