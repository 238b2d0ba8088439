// Package standby decides when a standby gateway takes over from the active gateway.
//
// A [Machine] has no clock, goroutines or I/O. Its driver calls [Machine.Next] in a loop, performs the
// [Action] that it returns, and reports the result.
//
// A gateway becomes Suspect only when no relay has a path to it either, which can take seconds. The Machine
// therefore also watches the direct path. When that path fails, and for as long as the gateway is not Present,
// the Machine runs rounds of calls. The calls to the gateway show whether only the path has failed. The
// calls to other peers, the witnesses, show whether the standby itself is cut off.
package standby

import (
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/presence"
)

const (
	// RestartGrace is how long a standby waits for a gateway whose daemon has closed its connections, unless
	// its host keeps answering. A takeover breaks masqueraded connections, whereas they survive a
	// restart of the daemon.
	RestartGrace = 2 * time.Second
	// CallTimeout is how long a round waits for a witness, which may be far away.
	CallTimeout = time.Second
	// MaxWitnesses is the number of other peers to call in a round.
	MaxWitnesses = 3
	// GatewayCalls is how often a round calls the gateway. The first call may still take the connection that
	// has just failed, before the mesh has found a detour.
	GatewayCalls = 3

	// probeInterval is the time between two probes. It adds to the time of a failover. Probes must be periodic,
	// because each of them also keeps the direct path busy, and only a busy path notices a failure quickly.
	probeInterval = 25 * time.Millisecond
	// confirmTime is how long the gateway has to respond via other peers after the direct path to it has
	// failed. Detecting that failure takes up to 0.65 s, and a failover should take less than a second.
	confirmTime = 150 * time.Millisecond
	// connectGrace is how long a standby waits after its start, and after it has been cut off. While its
	// connections come up, the gateway may be the last peer to respond.
	connectGrace = 5 * time.Second
)

// An Action is the next task of the driver.
type Action uint8

const (
	Wait        Action = iota // sleep until the given time, a response or a change of presence
	Probe                     // probe the direct path, and call Machine.Probed
	BeginRound                // call the witnesses, and call Machine.RoundBegan
	CallGateway               // call the gateway once
	EndRound                  // call Machine.RoundEnded, and cancel the remaining calls
	TakeOver                  // claim the gateway's routes
)

// Gateway holds the presence and the membership of the active gateway at one moment.
type Gateway struct {
	Presence presence.Presence
	Member   gossip.Member // zero if the gateway is not in the mesh
}

func (g Gateway) isMember() bool { return g.Member != gossip.Member{} }

// isReachable reports whether a call to the gateway is likely to get a response.
func (g Gateway) isReachable() bool { return g.isMember() && g.Presence.State == presence.Present }

// A Response is the result of one call.
type Response struct {
	Witness bool // the call went to a witness, and not to the gateway
	OK      bool
}

// Evidence holds the observations at the end of a round.
type Evidence struct {
	Gateway
	Direct    bool // the direct path works
	Ended     bool // the gateway's daemon has announced its stop, or has closed its connection
	Returning bool // the gateway's daemon is back after its host has kept answering, but its record is not
	Stopping  bool // the standby's own daemon is about to stop
}

// A Machine follows one active gateway. It is not safe for concurrent use.
type Machine struct {
	next  Action    // the action that is due at the time in due
	due   time.Time // zero means at once
	round round     // the current round, or the last round

	direct       bool      // the direct path worked at the last probe
	needsWitness bool      // another peer must respond before a takeover
	lastSeen     time.Time // the last sign of the gateway's daemon, from which RestartGrace counts
	notBefore    time.Time // the earliest time for a takeover
}

// A round is one attempt to reach the gateway and the witnesses.
type round struct {
	before   Gateway   // at the beginning of the round
	deadline time.Time // for the witnesses
	calls    int       // to the gateway, so far
	pending  int       // the number of witnesses whose calls have not returned

	alive     bool // the gateway has responded
	connected bool // a witness has responded
}

// New returns the Machine of a standby whose program has been running since started.
func New(started, now time.Time) *Machine {
	return &Machine{
		next:         Probe,
		due:          now.Add(probeInterval),
		needsWitness: true,
		notBefore:    started.Add(connectGrace),
	}
}

// Next returns the next action. The time is valid only for [Wait].
func (m *Machine) Next(now time.Time) (action Action, wakeAt time.Time) {
	if now.Before(m.due) {
		return Wait, m.due
	}

	action = m.next
	switch r := &m.round; action {
	case CallGateway:
		// The pause counts from the call, so that the gateway gets its time even if the standby was stalled.
		m.due = now.Add(confirmTime / GatewayCalls)
		r.calls++
		if r.calls == GatewayCalls {
			m.next = EndRound
		}
	case EndRound:
		if !r.connected && r.pending > 0 && now.Before(r.deadline) {
			return Wait, r.deadline
		}
	case TakeOver:
		m.pause(now) // the claim has no effect if the peers already use another standby
	}
	return action, time.Time{}
}

// pause schedules the next probe.
func (m *Machine) pause(now time.Time) {
	m.next = Probe
	m.due = now.Add(probeInterval)
}

// PresenceChanged reports that the state of the gateway has changed. Between rounds, that makes a probe due at once.
func (m *Machine) PresenceChanged() {
	if m.next == Probe {
		m.due = time.Time{}
	}
}

// Probed reports the result of [Probe]. A round follows if the gateway is unreachable, or if its direct
// path has just failed.
func (m *Machine) Probed(g Gateway, direct bool, now time.Time) {
	lost := m.direct && !direct
	returned := !m.direct && direct
	m.direct = direct

	if !g.isReachable() || lost {
		if returned {
			m.noteReturn(now)
		}
		m.next = BeginRound
		return
	}

	// The grace for a restart lasts until the direct path is back, because a relay does not report another stop.
	if direct {
		m.notBefore = time.Time{}
		m.needsWitness = false
	}
	m.lastSeen = now
	m.pause(now)
}

// noteReturn starts the grace again when the direct path is back. The path to a restarted daemon works before
// the routes include that daemon.
func (m *Machine) noteReturn(now time.Time) {
	m.direct = true
	m.lastSeen = now
	m.notBefore = now.Add(RestartGrace)
}

// RoundBegan reports the result of [BeginRound]: the gateway before the calls, and the number of witnesses.
func (m *Machine) RoundBegan(g Gateway, witnesses int, now time.Time) {
	// Only a cluster of two peers does without a witness. That is decided when the direct path fails, because
	// an isolated peer soon has no other members either. A detached gateway was reached through a third peer.
	if witnesses > 0 || g.Presence.State == presence.Detached {
		m.needsWitness = true
	}

	m.round = round{before: g, deadline: now.Add(CallTimeout), pending: witnesses}
	m.next = CallGateway
}

// Responded reports the result of a call of the current round.
func (m *Machine) Responded(r Response) {
	if r.Witness {
		m.round.pending--
		m.round.connected = m.round.connected || r.OK
	} else {
		m.round.alive = m.round.alive || r.OK
	}
}

// RoundEnded reports the result of [EndRound], and decides whether to take over.
func (m *Machine) RoundEnded(e Evidence, now time.Time) {
	r := m.round
	m.pause(now)

	if r.alive && e.Direct {
		m.lastSeen = now
	}

	// A daemon can restart within a round. It is then a member again, although it has missed the calls.
	restarting := e.Ended || !e.isMember() || e.Member != r.before.Member
	if restarting && now.Sub(m.lastSeen) < RestartGrace {
		m.notBefore = m.lastSeen.Add(RestartGrace)
	}

	switch {
	case r.alive || e.Stopping:
	case e.Direct && (!m.direct || e.isReachable()):
		// The gateway has returned during the calls, but could not respond yet.
		m.noteReturn(now)
	case r.before.Presence.OutlivesDaemon() || e.Presence.OutlivesDaemon() || e.Returning:
		// The gateway forwards without its daemon.
	case m.needsWitness && !r.connected:
		// The standby is cut off. That also removes the gateway from its mesh, which looks like a restart. The
		// shorter grace for a restart must not replace this wait, unless the gateway is seen again.
		m.notBefore = now.Add(connectGrace)
		m.lastSeen = time.Time{}
	case now.After(m.notBefore):
		m.next = TakeOver
		m.due = time.Time{}
	}
}
