package retain

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// SettleTime is how long the routes need to agree after a peer has gone. If a neighbour's daemon has
	// stopped, every relay reports within this time that it has no route either.
	SettleTime = 5 * time.Second

	// minLinger tells a link that was retired from the link of a crashed peer. A sparse mesh keeps a retired
	// link open for two seconds after it has left the routes. After a crash, the routes are ahead by milliseconds.
	minLinger = time.Second

	// echoMargin allows for the scheduling of this process while it waits for an echo. It can be short,
	// because the peer's daemon plays no part.
	echoMargin = 5 * time.Millisecond
)

// A state is a row of the table in the package documentation.
type state uint8

const (
	inUse state = iota
	absent
	returning
	settling
	replaced
)

// A record is the state of one tunnel.
type record struct {
	Tunnel
	adopted     bool // it is from a previous run, and has not had a link since
	receiveOnly bool
	relayed     bool // Via may still be unknown

	state state
	since time.Time // when it entered the state
	ends  time.Time // when it is deleted; zero while it has a link

	rtt     time.Duration // of its link
	silent  bool          // its link is open, but unanswered
	retired bool          // the peer is running, and has closed its end

	test    *echo.Test // nil while nothing depends on echo frames
	tested  time.Time  // when the test began
	overdue bool       // the time of echoDue has passed
}

func (r *record) hasLink() bool { return r.ends.IsZero() }

func (r *record) isBlind() bool { return r.Echo == overlay.MAC{} }

// link records that the mesh provides the tunnel.
func (r *record) link(l Link) {
	// A new link can be established before the peer's announcement of echo frames has arrived.
	if l.Echo == (overlay.MAC{}) && l.MayEcho && r.Echo == echo.MAC(l.Peer) {
		l.Echo = r.Echo
	}

	r.Tunnel = l.Tunnel
	r.adopted = false
	r.relayed = l.Via != 0
	r.receiveOnly = l.ReceiveOnly
	r.rtt = l.RTT
	r.silent = l.Silent
	r.retired = false
	r.ends = time.Time{}
}

// unlink records that the mesh has just stopped providing the tunnel.
func (r *record) unlink(sparse bool, now time.Time, hold time.Duration) {
	lingered := r.state == settling && now.Sub(r.since) >= minLinger

	r.retired = sparse && lingered
	r.silent = false
	r.ends = now.Add(hold)
}

// isMisdirected reports whether the tunnel's frames now reach another peer than its own.
func (r *record) isMisdirected(mesh Mesh, neighbours map[Endpoints]peer.Name) bool {
	// A host that was rebuilt at the same address would return the echo frames for its predecessor.
	neighbour, linked := neighbours[r.Endpoints]
	if linked && neighbour != r.Peer && r.isDirect() && !r.hasLink() {
		return true
	}

	// It is not enough that the peer has a new short ID. It may still accept the former ID, and relays
	// need time to learn the new ID.
	owner, taken := mesh.Named(r.To)
	return taken && owner != r.Peer
}

// follow enters the state that the best path to the peer calls for.
func (r *record) follow(best Route, now time.Time) {
	// A frozen daemon can outlast the settle time, if a relay is slow to notice it.
	mayBeFrozen := r.silent && !best.Works

	switch {
	case r.receiveOnly:
		r.enter(replaced, now)
	case best.Works && best.Tunnel == r.Key:
		r.enter(inUse, now)
	case r.state == replaced && !mayBeFrozen: // the frames have been elsewhere for too long to return
	case !best.Works:
		r.enter(absent, now)
		r.retired = false
	case best.Direct && best.Tunnel != Key{}:
		r.enter(replaced, now)
	case best.SetsUpTunnel:
		r.enter(returning, now)
	default:
		r.enter(settling, now)
	}
}

func (r *record) enter(s state, now time.Time) {
	if s != r.state {
		r.state = s
		r.since = now
	}
}

// wantsEchoes reports whether it matters if the peer's kernel forwards. Echo frames start as soon as a link
// falls silent, so that their verdict is there when the link fails.
func (r *record) wantsEchoes() bool {
	if r.isBlind() || r.state == replaced {
		return false
	}
	return r.state != inUse || r.silent
}

// tick handles the timers other than the end of the record. It returns the echo frame to send now, or nil.
func (r *record) tick(self overlay.MAC, now time.Time) []byte {
	if r.state == settling && now.Sub(r.since) >= SettleTime {
		r.enter(replaced, now)
	}

	if !r.wantsEchoes() {
		r.test = nil
		r.overdue = false
		return nil
	}
	if r.test == nil {
		r.test = echo.NewTest(self, r.Echo, now)
		r.tested = now
	}

	due := r.echoDue()
	r.overdue = !due.IsZero() && !now.Before(due)
	return r.test.Tick(now)
}

// echoDue returns when a single missing echo is enough to leave the tunnel, or the zero time. That applies if
// an open link is silent or the routes avoid it, because probes have then gone unanswered at one of its ends.
// The echo only rules out a crash that has not closed the link yet.
func (r *record) echoDue() time.Time {
	doubted := r.silent || (r.state == settling && r.hasLink())
	if !doubted || r.test == nil {
		return time.Time{}
	}
	return r.tested.Add(2*r.rtt + echoMargin)
}

// deadline returns when the record has to be ticked or deleted, or the zero time.
func (r *record) deadline() time.Time {
	next := r.ends
	if r.state == settling {
		next = earlier(next, r.since.Add(SettleTime))
	}
	if !r.overdue {
		next = earlier(next, r.echoDue())
	}
	if r.test != nil {
		next = earlier(next, r.test.Next())
	}
	return next
}

// earlier returns the earlier of two deadlines. The zero time means never.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// liveness returns the value of [retained.Entry.State].
func (r *record) liveness() paths.State {
	switch {
	case r.retired: // its kernel still reflects, but accepts no new sources
		return paths.Down
	case r.test != nil && r.test.Forwards():
		return paths.Up
	case r.silent && r.isBlind(), r.overdue, r.test != nil && r.test.Failed():
		return paths.Down
	}
	return paths.Late
}

// status returns the part of the record that other packages see.
func (r *record) status() Status {
	liveness := r.liveness()
	entry := retained.Entry{
		State:   liveness,
		Blind:   r.isBlind(),
		Frozen:  r.silent && liveness == paths.Up,
		Relayed: r.relayed,
		Via:     r.Via,
	}
	return Status{Tunnel: r.Tunnel, Linked: r.hasLink(), Replaced: r.state == replaced, Entry: entry}
}
