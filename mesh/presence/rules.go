package presence

import "time"

// Evidence holds the observations of a peer at one moment.
type Evidence struct {
	Paths
	Member bool // the peer is in the mesh, which keeps a silent peer for a minute
	Leaf   bool // the member is a leaf
}

// Paths summarizes a peer's table of paths. The zero value describes an empty table.
type Paths struct {
	Link    Verdict // the direct link of a connection to the peer
	Mesh    Verdict // the best path over connections: that link, a relay or TCP
	Session Verdict // the direct path of a session, which needs no connection
	Echo    Verdict // the tunnel that the peer's kernel keeps while its daemon is away

	Evicted bool // the operator has revoked or forgotten the peer
}

// A Verdict is the outcome of the probes on a path.
type Verdict uint8

// The verdicts on a path.
const (
	NoPath  Verdict = iota // the path does not exist, or must not be used now
	Pending                // the first probe has not been answered yet
	Up                     // the path works
	Down                   // the path has stopped answering
)

// departureTime is how long a peer may need to leave the mesh after it has released its address ranges.
const departureTime = 10 * time.Second

// A record holds the state that the rules keep for a peer.
type record struct {
	Presence
	member bool
	// dispossessed is when the peer lost its last address range. It is cleared when the peer gets a range,
	// becomes Present again, or stays Present for departureTime.
	dispossessed time.Time
}

// next returns the record that follows from new evidence.
func (r record) next(e Evidence, now time.Time) record {
	r.member = e.Member
	r.Echoes = e.Echo == Up
	if e.Member {
		r.Leaf = e.Leaf
	}

	// A peer that has stayed after giving its ranges away was not removed.
	if r.State == Present && now.Sub(r.dispossessed) >= departureTime {
		r.dispossessed = time.Time{}
	}

	state := r.judge(e)
	if state == r.State {
		return r
	}

	r.State = state
	r.Since = now
	if state == Present {
		r.dispossessed = time.Time{}
	}
	return r
}

// judge returns the state that the evidence supports. The first rule that applies wins.
func (r record) judge(e Evidence) State {
	// A member is never Gone. It may have given its ranges away, or stayed connected after it was forgotten.
	if !e.Member && (e.Evicted || !r.dispossessed.IsZero()) {
		return Gone
	}
	if e.Link == Up || e.Mesh == Up {
		return Present
	}

	// An untested path counts only without better evidence.
	if e.Echo == Up && e.Session != Up {
		return Forwarding
	}
	if e.Mesh == Pending {
		return Present
	}
	if e.Session == Up {
		return Detached
	}

	if e.Echo == Pending && r.awaitsEcho(e) {
		return Forwarding
	}
	return Suspect
}

// awaitsEcho reports whether a peer gets the benefit of the doubt while the first echo is in flight.
//
// A daemon that stops or crashes closes its connections, which shows that its host was running a moment
// ago. A host that fails leaves its paths unanswered instead, and waiting would delay the failover.
func (r record) awaitsEcho(e Evidence) bool {
	switch r.State {
	case Forwarding:
		return true
	case Present, Detached:
		return e.Link != Down && e.Session != Down
	}
	return false
}

// isAbsent reports whether the record only serves to tell since when the peer has been away.
func (r record) isAbsent() bool { return !r.member && !r.State.Answers() }
