package ipam

import (
	"time"

	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/wire"
)

// A peer that has just started, or has lost all other peers, cannot know whether the next peer that it meets
// belongs to the same cluster. Its ring may be left over from a cluster that no longer exists. The ring is
// therefore tentative until the peer has heard from another peer. The allocator uses a tentative ring as usual,
// but hides it from Weave Net, and tells the other peers what evidence it has that the ring is in use.

// tentative is the state of that mechanism. The zero value means that the ring is not tentative.
type tentative struct {
	active  bool
	stored  int64 // see [conflict.Standing]
	expired bool  // likewise
	kept    bool  // Config.Kept
	shared  bool  // we have met a peer without a competing ring
}

// storedTentative returns the state for a ring that has just been loaded from the store.
func (st *state) storedTentative(kept bool, now time.Time) tentative {
	contact := st.liveness.Contact()
	known := st.liveness.Enabled() && !contact.IsZero()
	expired := known && now.Sub(contact) >= st.liveness.OwnDelay()

	return tentative{active: true, stored: contact.Unix(), expired: expired, kept: kept}
}

// standing returns the standing that we announce with our ring.
func (st *state) standing() conflict.Standing {
	// Messages about IPv6 rings have no room for a standing, and configured seeds never yield.
	if !st.tentative.active || !st.is4() || st.bootstrap.mode == bySeed {
		return conflict.Standing{}
	}
	if !st.hasRing() || conflict.Unused(st.ring) {
		return conflict.Standing{}
	}

	// Only a user ends a kept workload, so neither time nor an idle host suggests that its cluster is gone.
	if st.tentative.kept {
		return conflict.Standing{Tentative: true, Stored: st.tentative.stored}
	}

	idle := st.idle() && st.allReplaceable(st.unverified)
	return conflict.Standing{Tentative: true, Idle: idle, Stored: st.tentative.stored, Expired: st.tentative.expired}
}

// setTentative changes the state, and tells our neighbours if that changes our standing.
func (st *state) setTentative(next tentative) {
	before := st.standing()
	st.tentative = next
	st.out.gossip = st.out.gossip || st.standing() != before
}

// endTentative announces our ring to all peers, unless another ring may still replace it.
func (st *state) endTentative() {
	if !st.merger.Waiting() {
		st.setTentative(tentative{})
	}
}

// noteShared handles the state of a peer whose ring, if it has one, does not compete with our ring.
func (st *state) noteShared(s wire.State) {
	if !st.tentative.active || s.IsQuery() {
		return
	}

	// Two hosts of an abandoned cluster may meet each other just before they meet a working cluster.
	st.tentative.shared = true
	if !s.Standing.Tentative {
		st.endTentative()
	}
}

// tickTentative makes the ring tentative if all other peers are gone, and ends that if it is shared.
func (st *state) tickTentative() {
	switch {
	case st.tentative.shared:
		st.endTentative()
	case !st.tentative.active && st.hasRing() && st.members.Count() == 1:
		st.setTentative(tentative{active: true})
	}
}
