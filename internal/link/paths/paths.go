// Package paths chooses among the ways to reach one peer.
//
// A table is a slice with one [Path] for each way. Probes write the State column, the owner of the
// table writes the Cost column, and [Choose] reads both. Failover, several uplinks, NAT traversal
// and the TCP fallback differ only in the entries that they add.
//
// The switch keeps a table for each peer, whose entries are links and relays. A sleeve2 link can
// use several pairs of addresses. It applies Choose to those pairs, and the winner becomes its entry
// in the switch's table.
package paths

import "github.com/overweave/overweave/mesh/peer"

// A Path is one entry in a table. H is whatever the owner needs to probe the path or send over it,
// such as a link or a pair of addresses.
type Path[H any] struct {
	Kind    Kind
	Overlay string    // the name of the overlay that carries frames to the peer, or to Via
	Via     peer.Name // the first relay, if Kind is Relay
	State   State
	Cost    Cost
	Handle  H
}

// A Kind tells how a path reaches its peer.
type Kind uint8

const (
	Direct   Kind = iota // UDP between the two hosts, set up by their connection
	Session              // UDP between the two hosts, found by a session
	Relay                // through other peers
	TCP                  // inside the connection between the two hosts
	Retained             // a kernel tunnel that outlives its link; see package retained
)

func (k Kind) String() string {
	return [...]string{"direct", "session", "relay", "tcp", "retained"}[k]
}

// A State is the liveness of a path.
type State uint8

const (
	Untested State = iota // has not answered a probe yet
	Up                    // answers probes
	Late                  // was Up, but the answer to an urgent probe is overdue
	Down                  // does not answer, but is still the best guess if no path does
	Held                  // must not be used now: on standby, on hold or held down
	Failed                // will never work again
)

// Works reports whether a path in this state is believed to deliver frames.
func (s State) Works() bool { return s == Up || s == Late }

// Usable reports whether [Choose] may select a path in this state.
func (s State) Usable() bool { return s < Held }

// A Cost orders the paths of one table; lower is better. The owner of the table defines the unit.
type Cost int64

// A Reason explains a [Choice]. Its values appear in status reports.
type Reason string

const (
	Preferred    Reason = "preferred"      // the best path is the cheapest direct path
	NoDirectPath Reason = "no_direct_path" // the table has no direct path
	Pending      Reason = "pending"        // the preferred direct path has not answered yet
	Unanswered   Reason = "unanswered"     // the preferred direct path has failed or is held down
	Costlier     Reason = "costlier"       // a direct path works, but costs more than the best path
	NothingWorks Reason = "nothing_works"  // the best path, if there is one, is only a guess
)

// None is the index of a path that does not exist.
const None = -1

// A Choice is the result of [Choose]. Best and Alternate are indexes into the table, or None.
type Choice struct {
	Best      int
	Alternate int // the path that takes over if Best fails
	Reason    Reason
}

// Choose selects the best path and its alternate. current is the index of the path in use, or None.
//
// A path that works beats a path that does not, and otherwise the lower cost wins. Ties go to the
// current path, and then to the lower index. If nothing works, frames stay on a current path that is
// down: moving them to another dead path gains nothing, and a kernel tunnel may well be forwarding
// while the daemon at its other end answers no probes.
func Choose[H any](table []Path[H], current int) Choice {
	best := first(table, current, func(i int) bool { return table[i].State.Usable() })
	alternate := first(table, current, func(i int) bool { return i != best && table[i].State.Usable() })
	return Choice{Best: best, Alternate: alternate, Reason: explain(table, best)}
}

// Best is like [Choose], but considers only the paths for which include returns true, and returns only
// the index of the best path, or None.
func Best[H any](table []Path[H], current int, include func(*Path[H]) bool) int {
	return first(table, current, func(i int) bool { return table[i].State.Usable() && include(&table[i]) })
}

// first returns the best of the paths for which include returns true, or None.
func first[H any](table []Path[H], current int, include func(int) bool) int {
	best := None
	for i := range table {
		if !include(i) {
			continue
		}
		if best == None {
			best = i
			continue
		}
		p, q := &table[i], &table[best]
		switch rankP, rankQ := p.rank(i == current), q.rank(best == current); {
		case rankP < rankQ, rankP == rankQ && (p.Cost < q.Cost || p.Cost == q.Cost && i == current):
			best = i
		}
	}
	return best
}

// rank orders paths by liveness. Lateness counts only against a relay: it is weak evidence, which is
// enough to prefer a proven path to a detour, but not to leave a direct path.
func (p *Path[H]) rank(current bool) int {
	switch {
	case p.State == Late && p.Kind == Relay:
		return 1
	case p.State.Works():
		return 0
	case p.State == Down && current:
		return 2
	}
	return 3
}

func (p *Path[H]) isDirect() bool { return p.Kind == Direct || p.Kind == Session }

// explain returns the reason for choosing table[best]. The reason describes the preferred direct path
// that was passed over, if there is one.
func explain[H any](table []Path[H], best int) Reason {
	if best == None || !table[best].State.Works() {
		return NothingWorks
	}
	chosen := &table[best]
	passed := first(table, None, func(i int) bool {
		return table[i].isDirect() && (!chosen.isDirect() || table[i].Cost < chosen.Cost)
	})
	switch {
	case passed == None && chosen.isDirect():
		return Preferred
	case passed == None:
		return NoDirectPath
	case table[passed].State.Works():
		return Costlier
	case table[passed].State == Untested:
		return Pending
	}
	return Unanswered
}
