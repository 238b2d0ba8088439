package flowtable

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/retain"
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
func (t *Table) Revise(k translate.FlowKey, r translate.Result, now time.Time, tunnels Tunnels) (rev Revision) {
	t.Update(k, func(e *Entry) {
		rev.UFID = e.UFID
		e.Adopted = false

		lasts := e.Expires.IsZero()
		if lasts {
			r = e.overrideReversal(r, now)
		}
		if r.Stale || r.SlowPath {
			rev.Outcome = Remove
			return
		}
		if lasts {
			r = e.withRetained(k, r, now, tunnels)
		}

		switch {
		case lasts && r.Transient:
			rev.Outcome = Remove
		case translate.SameActions(e.Actions, r.Actions):
			e.Actions = r.Actions // picks up the peer names, which the kernel does not store
		default:
			rev.Outcome, rev.Actions = Replace, r.Actions
			e.Actions, e.Expires = r.Actions, t.expiry(k, r, now)
		}
	})
	return rev
}

// overrideReversal treats frames that contradict the routes like frames without a route, until the peers have
// had time to agree on new routes.
func (e *Entry) overrideReversal(r translate.Result, now time.Time) translate.Result {
	if !r.Reversed {
		e.Reversed = time.Time{}
		return r
	}

	if e.Reversed.IsZero() {
		e.Reversed = now
	}
	if now.Sub(e.Reversed) >= retain.SettleTime {
		return translate.Result{Stale: true}
	}
	return translate.Result{Transient: true, Unreachable: true}
}

// lacking returns the tunnel actions in old that fresh does not have.
func lacking(old, fresh []translate.Action) (lost []translate.Action) {
	// Both lists usually have the same order, so try the next position first. With hundreds of
	// neighbours, searching for every action takes a millisecond.
	next := 0
	for _, a := range old {
		at := next
		if at == len(fresh) || !a.Same(fresh[at]) {
			at = slices.IndexFunc(fresh, a.Same)
		}

		if at >= 0 {
			next = at + 1
		} else if intoTunnel(a) {
			lost = append(lost, a)
		}
	}
	return lost
}

func intoTunnel(a translate.Action) bool { return a.Kind == translate.OutputTunnel }
