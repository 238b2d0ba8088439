package flowtable

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// Outcome is the change that revalidation requires of a flow in the kernel.
type Outcome uint8

const (
	Keep    Outcome = iota
	Replace         // replace its actions
	Remove
)

// Revision is the result of revalidating a flow.
type Revision struct {
	Outcome Outcome
	UFID    odp.UFID
	Actions []translate.Action // the new actions, if Outcome is Replace
}

// Revise compares a flow with its new translation r, records the new actions, and returns the
// change that the caller must make in the kernel.
func (t *Table) Revise(k translate.FlowKey, r translate.Result, now time.Time, hold translate.Hold) (rev Revision) {
	t.Update(k, func(e *Entry) {
		rev.Outcome, r = revalidate(e, k, r, now, hold)
		// Holding a flow into user space would lose its frames: the switch does not know their
		// destination either, and relies on the kernel to flood them over the tunnels.
		if k.Kind == translate.KindToPeer && e.Keeps && !slices.ContainsFunc(r.Actions, intoTunnel) {
			rev.Outcome = Remove
		}
		e.Adopted = false
		rev.UFID = e.UFID
		if rev.Outcome == Replace {
			rev.Actions = r.Actions
			e.Actions, e.Expires = r.Actions, t.expiry(k, r, now)
		}
	})
	return rev
}

// revalidate compares a flow with its new translation r, and returns the outcome and the result to
// install.
//
// A host's kernel keeps forwarding while its daemon restarts, so an action that r lacks is not
// always removed at once:
//
//   - If the peer has become unreachable, the action is held for hold.Limit. This cannot duplicate
//     frames, because no other peer has a route on which to deliver a second copy.
//   - If a relay replaces a direct tunnel, the tunnel is held until the topology has settled, because
//     the relay may not know yet that the peer is down.
//   - If the peer is back but its tunnel is not ready, the tunnel is held too, because a daemon that
//     has just started may be slow to handle frames in user space.
//   - In these two cases, the peer's standing decides which path the frames take; see combineUnicast.
//   - An action that leads to a relay is replaced at once, but is remembered in e.Former. It is
//     restored if the new route disappears soon afterwards, because the peer's kernel accepts
//     frames only from the relay that it already knows.
func revalidate(e *Entry, k translate.FlowKey, r translate.Result, now time.Time, hold translate.Hold) (Outcome, translate.Result) {
	lasts := e.Expires.IsZero()
	if lasts && r.Reversed {
		r, hold.Limit = translate.Result{Transient: true, Unreachable: true}, min(hold.Limit, translate.SettleTime)
	}
	if lasts && r.Waiting && slices.ContainsFunc(e.Actions, intoTunnel) {
		r = translate.Result{Transient: true, Unreachable: true}
	}
	if r.Stale || r.SlowPath {
		return Remove, r
	}
	if lasts {
		var lost []translate.Action
		recent := slices.DeleteFunc(e.Former, func(a translate.Action) bool { return now.Sub(a.Lost) >= translate.SettleTime })
		lost, e.Former = keep(append(slices.Clip(e.Actions), recent...), k.Outer.Src, r, now, hold)
		if now.Before(e.Settles) { // a young relay flow may be part of a routing loop
			lost = slices.DeleteFunc(lost, func(a translate.Action) bool { return !a.IsDirect() })
		}
		switch {
		case len(lost) == 0:
		case k.Floods() && r.Unreachable: // the broadcast tree reaches nobody yet, so no frame can arrive twice
			r = translate.Result{Actions: slices.Concat(r.Actions, lost)}
		case k.Floods():
			r = translate.Result{Actions: combineFlood(e, r.Actions, lost, hold)}
		default:
			r = translate.Result{Actions: combineUnicast(e, r.Actions, lost, now, hold)}
		}
	}
	e.Keeps = slices.ContainsFunc(r.Actions, func(a translate.Action) bool { return !a.Lost.IsZero() })
	switch {
	case lasts && r.Transient:
		return Remove, r
	case translate.SameActions(e.Actions, r.Actions):
		e.Actions = r.Actions // picks up the peer names, which the kernel does not store
		return Keep, r
	}
	return Replace, r
}

// keep examines the old actions that r lacks. It returns the actions to hold as kept, and the
// actions that r has recently replaced with another path to the same peer as former. Each returned
// action has its Lost time set.
func keep(old []translate.Action, from netip.Addr, r translate.Result, now time.Time, hold translate.Hold) (kept, former []translate.Action) {
	nowhere := r.Unreachable && len(r.Actions) == 0
	// Both lists usually have the same order, so try the next position first. With hundreds of
	// neighbours, searching for every action takes a millisecond.
	next := 0
	for _, a := range old {
		at := next
		if at == len(r.Actions) || !a.Same(r.Actions[at]) {
			at = slices.IndexFunc(r.Actions, a.Same)
		}
		if at >= 0 {
			next = at + 1
			continue
		}
		if a.Kind != translate.OutputTunnel && !nowhere || hold.Misdirected(a) || hold.Evicted(0, from) {
			continue
		}
		if a.Lost.IsZero() {
			if slices.ContainsFunc(old, func(b translate.Action) bool { return !b.Lost.IsZero() && b.SamePeer(a) }) {
				continue // a was only a short-lived substitute for an action lost earlier
			}
			a.Lost = now
		}

		// A peer that returns after a long time often appears behind a relay first, which may not be ready.
		if nowhere || relayIsDead(a, r, hold) {
			a.Rerouted = time.Time{}
		} else if a.Rerouted.IsZero() {
			a.Rerouted = now
		}

		if isHeld(a, from, r, now, hold) {
			kept = append(kept, a)
		} else if now.Sub(a.Lost) < translate.SettleTime && slices.ContainsFunc(r.Actions, a.SamePeer) {
			former = append(former, a)
		}
	}
	return kept, former
}

// relayIsDead reports whether r replaces an action with a relay that is known not to work.
func relayIsDead(a translate.Action, r translate.Result, hold translate.Hold) bool {
	i := slices.IndexFunc(r.Actions, a.SamePeer)
	return i >= 0 && !r.Actions[i].IsDirect() && hold.Standing(a) == translate.Absent
}

// isHeld reports whether a flow should keep an action that its new translation r lacks.
func isHeld(a translate.Action, from netip.Addr, r translate.Result, now time.Time, hold translate.Hold) bool {
	held, alt := translate.Held{Hop: a.Hop, Addr: cmp.Or(a.Outer.Dst, from), Lost: a.Lost}, translate.OtherLink
	switch i := slices.IndexFunc(r.Actions, a.SamePeer); {
	case a.Rerouted.IsZero():
		alt = translate.NoRoute
	case i >= 0 && (r.Actions[i].IsDirect() || a.Hop != 0 && !a.IsDirect()):
		return false // only a direct tunnel is kept beside a new route, and only beside a relay
	case i >= 0 || hold.Standing(a) == translate.Frozen: // user space may reach the relay
		alt = translate.ViaRelay
	}
	return hold.Sends(held, alt, a.Rerouted, now)
}
