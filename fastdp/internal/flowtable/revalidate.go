package flowtable

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/odp"
)

// Outcome is what has to happen to a flow that was translated again.
type Outcome uint8

const (
	Keep    Outcome = iota
	Replace         // its actions
	Remove
)

// Revision is a flow that was translated again.
type Revision struct {
	Outcome Outcome
	UFID    odp.UFID
	Actions []translate.Action // Replace: the new ones
}

// Revise compares a flow with a new result, and records the new actions.
func (t *Table) Revise(k translate.FlowKey, r translate.Result, now time.Time, hold translate.Hold) (rev Revision) {
	t.Update(k, func(e *Entry) {
		rev.Outcome, r = revalidate(e, k.Outer.Src, r, now, hold)
		// Holding a flow into user space would lose its frames: the switch does not know their
		// destination either, and relies on the kernel to flood them over the tunnels.
		intoTunnel := func(a translate.Action) bool { return a.Kind == translate.OutputTunnel }
		if k.Kind == translate.KindToPeer && e.Keeps && !slices.ContainsFunc(r.Actions, intoTunnel) {
			rev.Outcome = Remove
		}
		e.Adopted = false
		if rev.UFID = e.UFID; rev.Outcome == Replace {
			rev.Actions = r.Actions
			e.Actions, e.Expires = r.Actions, t.expiry(k, r, now)
		}
	})
	return rev
}

// revalidate compares a flow with a new result. from is the address of the tunnel that the flow matches, if any.
//
// Actions towards a peer that seems to have ended are kept for a while: the kernel of a peer that restarts still forwards. That duplicates
// no frames, since no peer has a route to it by which others could send them. If there seems to be another way, frames go by both until the
// topology has settled. The same holds for a peer that is back, until its tunnel is set up again: its daemon is busy and may be slow to take
// frames in user space. A way through a relay is replaced at once, but returns if the new one soon leads nowhere: the kernel of the peer
// accepts frames only from the relay that it knows.
func revalidate(e *Entry, from netip.Addr, r translate.Result, now time.Time, hold translate.Hold) (Outcome, translate.Result) {
	lasts := e.Expires.IsZero()
	if lasts && r.Reversed {
		r, hold.Limit = translate.Result{Transient: true, Unreachable: true}, min(hold.Limit, translate.SettleTime)
	}
	if r.Stale || r.SlowPath {
		return Remove, r
	}
	e.Keeps = false
	if lasts {
		var lost []translate.Action
		recent := slices.DeleteFunc(e.Former, func(a translate.Action) bool { return now.Sub(a.Lost) >= translate.SettleTime })
		lost, e.Former = keep(append(slices.Clip(e.Actions), recent...), from, r, now, hold)
		if now.Before(e.Settles) { // while the routes changed, each relay may have had one through the next
			lost = slices.DeleteFunc(lost, func(a translate.Action) bool { return !a.IsDirect() })
		}
		if len(lost) > 0 {
			e.Keeps = true
			r = translate.Result{Actions: append(slices.Clone(r.Actions), lost...)}
		}
	}
	switch {
	case lasts && r.Transient:
		return Remove, r
	case translate.SameActions(e.Actions, r.Actions):
		e.Actions = r.Actions // with the names of the neighbours, which the kernel does not have
		return Keep, r
	}
	return Replace, r
}

// keep returns the old actions that a new result lacks and that are kept, each with the time since when it is. former has those that the new
// result has replaced lately.
func keep(old []translate.Action, from netip.Addr, r translate.Result, now time.Time, hold translate.Hold) (kept, former []translate.Action) {
	nowhere := r.Unreachable && len(r.Actions) == 0
	next := 0 // where the next old action usually is: with hundreds of neighbours a search for each takes a millisecond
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
				continue // a was only tried in its place
			}
			a.Lost = now
		}
		if isHeld(a, from, r, now, hold) {
			kept = append(kept, a)
		} else if now.Sub(a.Lost) < translate.SettleTime && slices.ContainsFunc(r.Actions, a.SamePeer) {
			former = append(former, a)
		}
	}
	return kept, former
}

// isHeld reports whether a flow keeps an action that its new result lacks.
func isHeld(a translate.Action, from netip.Addr, r translate.Result, now time.Time, hold translate.Hold) bool {
	held, alt := translate.Held{Hop: a.Hop, Addr: cmp.Or(a.Outer.Dst, from), Lost: a.Lost}, translate.OtherLink
	switch i := slices.IndexFunc(r.Actions, a.SamePeer); {
	case r.Unreachable && len(r.Actions) == 0:
		alt = translate.NoRoute
	case i >= 0 && (r.Actions[i].IsDirect() || a.Hop != 0 && !a.IsDirect()):
		return false // only a direct tunnel is kept beside a new route, and only beside a relay
	case i >= 0:
		alt = translate.ViaRelay
	}
	return hold.Sends(held, alt, a.Lost, now)
}
