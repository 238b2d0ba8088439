// Package presence decides whether another host is still there.
//
// A host can be missing in several ways. Its daemon may be down while its kernel forwards, or the mesh
// may have lost it while a direct path still answers. This package turns the evidence from the table of
// paths and from the membership into one [State] for each peer:
//
//	p := tracker.Of(name)
//	if !p.State.Answers() {
//		log.Printf("%s has been %s since %v", name, p.State, p.Since)
//	}
//
// Names, services, routes and reports read that state, and apply their own policies to it. They do not
// look at the evidence, so they cannot disagree about a host. Votes and the reclamation of addresses
// use the membership instead, because they need a peer's daemon and not only its host.
//
// Reading a state never sends a probe. An idle path is rarely probed, so a sleeping leaf stays [Present]
// until its watchers report a failure, or until frames to it go unanswered.
//
// The rules are pure functions of the [Evidence] and the time. A [Tracker] applies them whenever the
// evidence changes.
package presence

import "time"

// A State says how present a peer is. Lower values are better.
type State uint8

const (
	// Present means that a path over the connections of the mesh is not known to be dead.
	Present State = iota
	// Detached means that no connection reaches the peer, but its daemon answers on a direct path.
	// Frames arrive and gossip does not, so the peer's records may be out of date.
	Detached
	// Forwarding means that the peer's daemon does not answer, but its kernel returns echo frames.
	Forwarding
	// Suspect means that no path answers. That includes a member that has no data plane.
	Suspect
	// Gone means that the peer has left the mesh, and that it was revoked or forgotten, or that its
	// address ranges have passed to other peers.
	Gone
)

// String returns the word for the state in reports and metrics.
func (s State) String() string {
	return [...]string{"present", "detached", "forwarding", "suspect", "gone"}[s]
}

// Answers reports whether frames are believed to reach the workloads of a peer in this state.
func (s State) Answers() bool { return s < Suspect }

// AnswersOutsideMesh reports whether frames reach the workloads of a peer, although gossip and calls do not
// reach its daemon.
func (s State) AnswersOutsideMesh() bool { return s == Detached || s == Forwarding }

// A Presence is the state of one peer.
type Presence struct {
	State State
	// Since is when the peer entered the state. It is zero if the peer has not been seen in this run, or
	// has been absent for so long that the Tracker has forgotten it.
	Since time.Time
	// Leaf reports whether the peer is a leaf, or was a leaf when it was last a member.
	Leaf bool
	// Echoes reports whether the peer's kernel returns echo frames. That is possible while the peer is Present,
	// because a relay needs a moment to notice that the peer's daemon has ended.
	Echoes bool
}

// OutlivesDaemon reports whether frames reach the workloads of the peer, even if its daemon responds to no call.
func (p Presence) OutlivesDaemon() bool { return p.State.AnswersOutsideMesh() || p.Echoes }

// unknown is the presence of a peer without any evidence.
var unknown = Presence{State: Suspect}
