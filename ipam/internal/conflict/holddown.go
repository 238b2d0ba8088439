package conflict

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// idleTimeout is how long a hold-down lasts after it began, or after the last request for an
	// address.
	idleTimeout = 5 * time.Second
	// takeoverTimeout is how long a hold-down lasts after a takeover, unless a peer requests an
	// address.
	takeoverTimeout = 700 * time.Millisecond
	// newUniverseTimeout is how long a hold-down lasts after the universe has changed. All peers
	// get the new ring at about the same time, so a request may arrive before the ring and be
	// dropped. It is repeated within ten seconds, and this leaves time for a third attempt.
	newUniverseTimeout = 25 * time.Second
	// period is the interval to which MaxHoldDown applies.
	period = 10 * time.Minute
	// MaxHoldDown limits the total length of the hold-downs in one period, so that other peers
	// cannot block allocation indefinitely.
	MaxHoldDown = 3 * time.Minute
	// maxRings limits the number of rings that are remembered. Further rings cause no hold-down.
	maxRings = 16
)

// A HoldDown is a pause in allocation, during which other peers can request the addresses that they
// are already using in our ranges. It begins when we receive a ring that our ring will replace,
// when we reclaim or take over ranges, and when the universe changes. It ends when the affected
// peers have sent no request for a few seconds. The zero value is ready to use.
type HoldDown struct {
	rings  map[string]time.Time // when each ring caused a hold-down, by its seeds
	active bool
	peers  []peer.Name // the peers whose requests extend this hold-down; ascending
	end    time.Time

	since time.Time     // the start of the current period
	spent time.Duration // the total length of the hold-downs in that period
}

// Active reports whether there is a hold-down.
func (h *HoldDown) Active() bool { return h.active }

// End returns when the hold-down ends. ok is false if no hold-down is active.
func (h *HoldDown) End() (end time.Time, ok bool) { return h.end, h.active }

// Expire ends the hold-down if its time is up.
func (h *HoldDown) Expire(now time.Time) { h.active = h.active && now.Before(h.end) }

// RingReceived handles a ring that our ring will replace. It starts a hold-down, because the owners
// of that ring are about to request the addresses that they use. Each ring causes at most one
// hold-down per period, because it keeps arriving if one of its owners cannot switch.
func (h *HoldDown) RingReceived(offer Offer, now time.Time) {
	idle := offer.Standing.Dormant() && offer.Standing.Idle
	if !offer.Merges || Unused(offer.Ring) || idle {
		return
	}

	maps.DeleteFunc(h.rings, func(_ string, at time.Time) bool { return now.Sub(at) >= period })
	seeds := fmt.Sprint(offer.Ring.Seeds)
	if _, known := h.rings[seeds]; known || len(h.rings) >= maxRings {
		return
	}
	if h.rings == nil {
		h.rings = make(map[string]time.Time)
	}
	h.rings[seeds] = now
	h.Begin(offer.Ring.Owners(), now)
}

// Begin starts a hold-down, or adds peers to the current one.
func (h *HoldDown) Begin(peers []peer.Name, now time.Time) { h.begin(peers, idleTimeout, now) }

// BeginBrief is like Begin, for ranges that were taken over from a dead peer. The reachable peers
// learn of the takeover immediately, so the hold-down is short unless one of them requests an
// address.
func (h *HoldDown) BeginBrief(reachable []peer.Name, now time.Time) {
	h.begin(reachable, takeoverTimeout, now)
}

// BeginLong is like Begin, for the first ring over a changed universe, in which any peer may be
// using any address.
func (h *HoldDown) BeginLong(reachable []peer.Name, now time.Time) {
	h.begin(reachable, newUniverseTimeout, now)
}

func (h *HoldDown) begin(peers []peer.Name, d time.Duration, now time.Time) {
	if !h.active {
		h.peers = nil
	}
	h.peers = slices.Compact(slices.Sorted(slices.Values(slices.Concat(h.peers, peers))))
	h.extend(d, now)
}

// AddressRequested extends the hold-down when an affected peer requests a single address, because
// more requests may follow.
func (h *HoldDown) AddressRequested(from peer.Name, now time.Time) {
	if _, expected := slices.BinarySearch(h.peers, from); expected && h.active {
		h.extend(idleTimeout, now)
	}
}

// extend makes the hold-down last until d from now, as far as MaxHoldDown allows.
func (h *HoldDown) extend(d time.Duration, now time.Time) {
	if now.Sub(h.since) >= period {
		h.since, h.spent = now, 0
	}
	from := now
	if h.end.After(from) {
		from = h.end
	}
	more := min(now.Add(d).Sub(from), MaxHoldDown-h.spent)
	if more <= 0 {
		return
	}
	h.spent += more
	h.end, h.active = from.Add(more), true
}
