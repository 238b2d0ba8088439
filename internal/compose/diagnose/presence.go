package diagnose

import "github.com/overweave/overweave/mesh/presence"

// The words for a peer's presence in reports, in metrics and on the map.
const (
	Present     = "present"
	Detached    = "detached"
	Forwarding  = "forwarding"
	Unreachable = "unreachable"
	Away        = "away" // an unreachable leaf
	Gone        = "gone"
)

// PresenceWords returns all results of [PresenceWord].
func PresenceWords() []string {
	return []string{Present, Detached, Forwarding, Unreachable, Away, Gone}
}

// PresenceWord returns the word that users see for a presence.
func PresenceWord(p presence.Presence) string {
	switch p.State {
	case presence.Present:
		return Present
	case presence.Detached:
		return Detached
	case presence.Forwarding:
		return Forwarding
	case presence.Gone:
		return Gone
	}

	// Leaves are laptops and devices on poor links, so their silence is ordinary.
	if p.Leaf {
		return Away
	}
	return Unreachable
}
