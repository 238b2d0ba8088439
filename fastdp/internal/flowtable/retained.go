package flowtable

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/retained"
)

// Tunnels reports what the tables of paths say about retained tunnels. [translate.Translator] implements it.
type Tunnels interface {
	Use(translate.FlowKey, translate.Action) retained.Use
	Accepts(translate.FlowKey) bool
	Leads(translate.Action) bool
}

// withRetained adds the retained tunnels that a flow has been using to its new translation.
func (e *Entry) withRetained(k translate.FlowKey, r translate.Result, now time.Time, tunnels Tunnels) translate.Result {
	// Nearly all flows are unaffected by a change.
	if len(e.Standby) == 0 && translate.SameActions(e.Actions, r.Actions) {
		e.Keeps = false
		return r
	}

	old := slices.Concat(e.Standby, e.Actions)
	if now.Before(e.Settles) { // a young relay flow may be part of a routing loop
		old = slices.DeleteFunc(old, func(a translate.Action) bool { return intoTunnel(a) && !a.IsDirect() })
	}
	e.Standby = nil

	actions := r.Actions
	if k.FromTunnel() && r.Unreachable {
		if !tunnels.Accepts(k) {
			return r
		}

		// The frames come from an absent peer or go to one, so they cannot be translated at all.
		actions = slices.DeleteFunc(slices.Clone(e.Actions), func(a translate.Action) bool {
			return !tunnels.Leads(a) || !slices.ContainsFunc(old, a.Same)
		})
	}

	if k.Floods() {
		actions = e.floodRetained(k, actions, lacking(old, actions), r.Unreachable, tunnels)
	} else {
		actions = e.unicastRetained(k, actions, lacking(old, r.Actions), tunnels)
	}

	e.Keeps = !translate.SameActions(actions, r.Actions)
	if !e.Keeps {
		return r
	}
	return translate.Result{Actions: actions}
}

// unicastRetained returns the actions of a unicast flow. The oldest of the lost tunnels comes first, because the
// kernel of an absent peer accepts frames only from where they came before.
func (e *Entry) unicastRetained(k translate.FlowKey, actions, lost []translate.Action, tunnels Tunnels) []translate.Action {
	for _, tunnel := range lost {
		use := tunnels.Use(k, tunnel)
		inKernel := slices.ContainsFunc(e.Actions, tunnel.Same)

		switch {
		case use == retained.Never:
			continue
		case use == retained.Only, use == retained.Stay && inKernel:
			return []translate.Action{tunnel}
		case use == retained.Both && inKernel:
			others := slices.DeleteFunc(slices.Clone(actions), tunnel.Same)
			return slices.Insert(others, 0, tunnel)
		}

		if e.Standby == nil {
			e.Standby = []translate.Action{tunnel}
		}
	}
	return actions
}

// floodRetained returns the actions of a flow that floods. A flood cannot stay in a tunnel instead of taking the
// broadcast tree, so it stays only if the tree reaches nobody.
func (e *Entry) floodRetained(k translate.FlowKey, actions, lost []translate.Action, noTree bool, tunnels Tunnels) []translate.Action {
	actions = slices.Clip(actions)
	for _, tunnel := range lost {
		use := tunnels.Use(k, tunnel)
		stays := use == retained.Both || (use == retained.Stay && noTree)

		switch {
		case use == retained.Only, stays && slices.ContainsFunc(e.Actions, tunnel.Same):
			actions = append(actions, tunnel)
		case use != retained.Never:
			e.Standby = append(e.Standby, tunnel)
		}
	}
	return actions
}
