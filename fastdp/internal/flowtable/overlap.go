package flowtable

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
)

func intoTunnel(a translate.Action) bool { return a.Kind == translate.OutputTunnel }

// combineUnicast returns the actions of a unicast flow, given its new actions and the actions that it may
// hold. Frames to a peer that restarts take one path at a time, so that they do not arrive twice.
func combineUnicast(e *Entry, fresh, held []translate.Action, now time.Time, hold translate.Hold) []translate.Action {
	both := slices.Concat(fresh, held)
	i := slices.IndexFunc(held, intoTunnel)
	if i < 0 {
		return both
	}
	tunnel := held[i : i+1]
	lingered := e.Lingers
	e.Lingers = false

	switch hold.Standing(held[i]) {
	case translate.Absent:
		return tunnel
	case translate.Replaced:
		if len(fresh) == 0 { // the peer is back, but its MAC addresses have not been learned again
			return tunnel
		}
		return fresh
	case translate.Lingering:
		// The tunnel still delivers the frames, and the next session usually starts before it closes.
		e.Lingers = translate.SameActions(e.Actions, tunnel)
		if e.Lingers {
			return tunnel
		}
	case translate.Returning:
		if lingered { // the peer is running, and has closed its end of the tunnel
			return both
		}

		// Frames that have left the tunnel do not return to it, because its link may have failed. And a sparse
		// mesh also closes connections to running peers, which then accept no new addresses from the tunnel.
		stayed := translate.SameActions(e.Actions, tunnel) && (e.Keeps || e.Adopted || !hold.Sparse())

		// An adopted tunnel has no hop, so Hold.Sends does not limit how long it is trusted.
		trusted := held[i].Hop != 0 || now.Sub(held[i].Rerouted) < translate.SettleTime
		if stayed && trusted {
			return tunnel
		}
	}
	return both
}

// combineFlood returns the actions of a flow that floods. It leaves out the held tunnels of peers that the
// broadcast tree reaches again, but remembers them in case that route is outdated.
func combineFlood(e *Entry, fresh, held []translate.Action, hold translate.Hold) []translate.Action {
	actions := slices.Clone(fresh)
	for _, a := range held {
		switch hold.Standing(a) {
		case translate.Returning, translate.Replaced, translate.Lingering:
			e.Former = append(e.Former, a)
		default:
			actions = append(actions, a)
		}
	}
	return actions
}
