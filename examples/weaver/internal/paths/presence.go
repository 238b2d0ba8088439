package paths

import (
	"cmp"
	"fmt"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/compose/diagnose"
	"github.com/overweave/overweave/internal/link/presence"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// Present reports whether the peer is in the mesh, and has not failed.
func (p Path) Present() bool { return p.State == diagnose.Present }

// Missing reports whether the peer is not present although the cluster expects it.
func (p Path) Missing() bool { return !p.Present() && p.Expected }

// Excused reports whether the peer is not present and need not be, like a laptop that is switched off.
func (p Path) Excused() bool { return !p.Present() && !p.Expected }

// Degrades reports whether the peer makes this host's health "Degraded": it is missing, or the direct path
// of its connection has failed. A leaf roams between networks, so it counts only if it is expected.
func (p Path) Degrades() bool { return p.Missing() || (p.Expected && p.failedOver) }

// Presence returns the peer's state and for how long it has lasted, such as "away for 3 h".
func (p Path) Presence() string {
	if p.Since.IsZero() {
		return p.State
	}
	return p.State + " for " + age(time.Since(p.Since))
}

// age formats a duration in the largest unit of which it has at least two.
func age(d time.Duration) string {
	const day = 24 * time.Hour

	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d h", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d min", d/time.Minute)
	}
	return fmt.Sprintf("%d s", max(d, 0)/time.Second)
}

// presenceOf returns the other hosts of a report.
func presenceOf(r api.Report) []node.PeerPresence {
	if r.Presence != nil {
		return r.Presence
	}
	return releasedPresence(r)
}

// releasedPresence stands in for the list that a daemon of release 0.8 or older lacks. Every host runs such
// a daemon between an upgrade of the program and the restart.
func releasedPresence(r api.Report) (list []node.PeerPresence) {
	nicknames := map[peer.Name]string{}
	leaves := map[peer.Name]bool{}
	if r.IPAM != nil {
		for _, p := range r.IPAM.Peers {
			nicknames[p.Peer] = p.Nickname
		}
	}
	for _, p := range r.Router.Peers {
		nicknames[p.Name] = cmp.Or(p.Nickname, nicknames[p.Name])
		leaves[p.Name] = p.Leaf
	}
	for _, c := range r.Router.Connections {
		nicknames[c.Name] = c.Nickname
	}
	delete(nicknames, r.Router.Name)

	reached := releasedReach(r)
	for name, nickname := range nicknames {
		known := presence.Presence{State: presence.Suspect, Leaf: leaves[name]}
		if reached[name] {
			known.State = presence.Present
		}

		list = append(list, node.PeerPresence{
			Peer:     name,
			Nickname: nickname,
			Leaf:     known.Leaf,
			State:    diagnose.PresenceWord(known),
			Expected: !known.Leaf,
		})
	}
	return list
}

// releasedReach returns the peers that such a daemon reaches. Better evidence overwrites worse evidence.
func releasedReach(r api.Report) map[peer.Name]bool {
	reached := map[peer.Name]bool{}
	for _, route := range r.Router.UnicastRoutes {
		reached[route.Dest] = true
	}
	for _, s := range r.Switch.Sessions {
		reached[s.Peer] = reached[s.Peer] || s.Direct || s.Via != 0
	}
	for _, p := range r.Switch.Paths {
		reached[p.Peer] = reached[p.Peer] && p.Reason != reasonNothingWorks
	}
	for _, c := range r.Router.Connections {
		reached[c.Name] = c.State != Unreachable
	}
	return reached
}

// failedOver reports whether frames avoid the direct path of a connection because it has failed. c may be nil.
func failedOver(c *mesh.ConnStatus) bool { return c != nil && (c.State == Relayed || c.State == TCP) }
