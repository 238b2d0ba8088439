// Package presence tells whether another host is still there.
//
// A host can be missing in several ways. Its daemon may be down while its kernel forwards, or the mesh
// may have lost it while a direct path still answers. A mesh.Router combines the evidence from its
// switch and from the membership into one [State] for each peer:
//
//	p := router.Presence().Of(name)
//	if !p.State.Answers() {
//		log.Printf("%s has been %s since %v", name, p.State, p.Since)
//	}
//
// Packages ipam, network and dns take the same [Tracker] from their bus, so that names, services and
// routes cannot disagree about a host. Votes and the reclamation of addresses use the membership instead,
// because they need a peer's daemon and not only its host.
//
// Reading a state never sends a probe. An idle path is rarely probed, so a sleeping leaf stays [Present]
// until its watchers report a failure, or until frames to it go unanswered.
//
// # Testing
//
// Let your code accept a [Source], which has only two methods, and pass it a fake as the example does. To
// test with real routers, connect them through package meshtest.
//
// # Feeding a Tracker
//
// [NewTracker], [Config], [Evidence], [Paths] and [Verdict] are for the router and its switch, and may change
// in any release. The rules are pure functions of the Evidence and the time, and a Tracker applies them
// whenever the evidence changes.
package presence

import (
	"fmt"
	"time"
)

// A State says how present a peer is. Lower values are better.
type State uint8

// The states of a peer.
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

// String returns the name of the state in lower case.
func (s State) String() string {
	names := [...]string{"present", "detached", "forwarding", "suspect", "gone"}
	if int(s) >= len(names) {
		return fmt.Sprintf("State(%d)", uint8(s))
	}
	return names[s]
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
