package flowtable

import (
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
)

func intoTunnel(a translate.Action) bool { return a.Kind == translate.OutputTunnel }

// minLinger tells a link that was retired from the link of a crashed peer. A retired link stays open for two
// seconds after it has left the routes. After a crash, the routes are ahead by milliseconds at most.
const minLinger = time.Second

// combineUnicast returns the actions of a unicast flow, given its new actions and the actions that it may
// hold. Frames take one path at a time, so that they do not arrive twice. The exception is a peer that
// reflects no echo frames.
func combineUnicast(e *Entry, fresh, held []translate.Action, now time.Time, hold translate.Hold) []translate.Action {
	i := slices.IndexFunc(held, intoTunnel)
	if i < 0 {
		return slices.Concat(fresh, held)
	}

	tunnel := held[i : i+1]
	if len(fresh) == 0 { // there is no route, or the peer's MAC addresses have not been learned again
		e.Lingers = false
		return tunnel
	}

	standing := hold.Standing(held[i])
	lingered := e.Lingers && now.Sub(held[i].Lost) >= minLinger
	e.Lingers = standing == translate.Lingering

	// Frames that have left the tunnel do not return to it while another path works.
	stays := slices.ContainsFunc(e.Actions, held[i].Same)

	switch standing {
	case translate.Uncertain:
		return slices.Concat(fresh, held)
	case translate.Absent:
		return tunnel
	case translate.Replaced:
		return fresh
	case translate.Failed:
		stays = false
	case translate.Returning:
		// An adopted tunnel has no hop, so Hold.Sends does not limit how long it is trusted.
		trusted := held[i].Hop != 0 || now.Sub(held[i].Rerouted) < translate.SettleTime

		// A peer whose tunnel has lingered is running, and has now closed its end.
		stays = stays && trusted && !lingered
	}
	if stays {
		return tunnel
	}

	// The frames return to the tunnel if the new route turns out to be outdated.
	e.Former = append(e.Former, held[i])
	return fresh
}

// combineFlood returns the actions of a flow that floods. It leaves out the held tunnels of peers that the
// broadcast tree reaches again, but remembers them in case that route is outdated.
func combineFlood(e *Entry, fresh, held []translate.Action, hold translate.Hold) []translate.Action {
	actions := slices.Clone(fresh)
	for _, a := range held {
		switch hold.Standing(a) {
		case translate.Returning, translate.Replaced, translate.Lingering, translate.Failed:
			e.Former = append(e.Former, a)
		default:
			actions = append(actions, a)
		}
	}
	return actions
}
