// Package detector finds peers that have frozen or fallen silent, long before their connections time
// out. It reports them but never closes a connection, so a peer that recovers has lost nothing.
//
// Each peer sends heartbeats to a few neighbours, its watchers, so idle traffic does not depend on
// the number of connections. The rest follows SWIM (Das, Gupta and Motivala, 2002):
//
//  1. A watcher that misses a heartbeat pings all of its neighbours, because a partition or a power
//     failure takes many peers at once, possibly together with their watchers.
//  2. It lists the neighbours that do not respond as suspects in its topology entry, each with the
//     version of the suspect's entry.
//  3. A suspect that is still running refutes the suspicion by announcing a new version.
//  4. Every peer declares a suspect failed if the refutation does not arrive in time.
//  5. It then repeats the accusation to its neighbours, so that a lost report is repaired.
//
// As in Lifeguard (Dadgar, Phillips and Currey, 2018), a peer that is itself running late waits
// longer at each step. So does a peer whose pings are answered late.
package detector

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/peer"
)

// A Conn is a connection to a neighbour that supports membership.
type Conn interface {
	// Heard returns when data last arrived.
	Heard() time.Time
	// SendHeartbeat sends a ping, which the neighbour answers.
	SendHeartbeat()
	// Sample returns what the answered pings have shown.
	Sample() transport.Sample
	// Congestion returns how long the data plane's probes wait in the queues of a congested line, and otherwise zero.
	Congestion() time.Duration
}

// Config connects a Detector to its router. The functions are called on the loop.
type Config struct {
	// Timeout is the failure timeout of the local peer, or 0 if it does not want to be watched.
	Timeout time.Duration
	// SendAlive sends a heartbeat to a neighbour or, if more is false, tells it to expect no more.
	SendAlive func(to peer.Name, more bool)
	// Stalled reports that a neighbour has stopped responding, or responds again.
	Stalled func(name peer.Name, stalled bool)
	// Announce publishes a new version of the local entry, with the result of Suspects, immediately.
	Announce func()
	// Changed reports that the result of Failed has changed.
	Changed func()
	// Repeat sends the entries of accusers to the neighbours, which may have missed them.
	Repeat func(accusers []peer.Name)
}

// A Detector is the failure detector of one peer. Its methods must be called on the loop.
type Detector struct {
	// Task sends heartbeats and checks the deadlines.
	Task loop.Task

	cfg      Config
	topo     *topology.Topology
	self     peer.Name
	links    map[peer.Name]*link
	watchers []peer.Name
	beatAt   time.Time // when the next heartbeats are due
	sweepAt  time.Time // the earliest time for pinging all neighbours again
	refuteAt time.Time // the earliest time for another refutation
	refuted  uint64    // the version with which the local peer last refuted a suspicion
	accused  bool      // a suspicion of the local peer has yet to be refuted
	wakeAt   time.Time // when Task should run
	lag      lag
	shared   sharedDelay

	messenger peer.Name // the neighbour that has delivered the latest accusation

	polled      *link // see requestHeartbeat; nil while a neighbour sends heartbeats
	polledSince time.Time

	own      map[peer.Name]accusation       // the local peer's suspects
	accusers map[peer.Name][]topology.Stamp // the suspects of other peers, by accuser
	suspects map[topology.Stamp]*suspicion  // all suspicions that have not been refuted
}

// link is the state of one connection.
type link struct {
	Conn
	timeout time.Duration // the neighbour's failure timeout
	leaf    bool
	watched bool      // the neighbour has promised heartbeats
	busy    time.Time // when a message was sent that has to be followed up; zero if there is none
	asked   time.Time // when the unanswered ping was sent; zero if there is none
	overdue bool      // the ping was sent because a heartbeat was missing
	stalled bool      // the ping has timed out
	shunned time.Time // when the neighbour last suspected the local peer
}

// An accusation is a suspicion that the local peer has raised.
type accusation struct {
	stamp   topology.Stamp
	renewAt time.Time // the earliest time for accusing a later version
}

// New returns a Detector without connections.
func New(c Config, topo *topology.Topology) *Detector {
	d := &Detector{
		cfg: c, topo: topo, self: topo.Own().Name, links: map[peer.Name]*link{}, own: map[peer.Name]accusation{},
		accusers: map[peer.Name][]topology.Stamp{}, suspects: map[topology.Stamp]*suspicion{},
	}
	d.Task.Run = d.run
	return d
}

// Add starts using a connection. timeout is the neighbour's failure timeout. leaf tells whether it is a leaf.
func (d *Detector) Add(name peer.Name, c Conn, timeout time.Duration, leaf bool) {
	d.links[name] = &link{Conn: c, timeout: timeout, leaf: leaf}
	if len(d.watchers) < watchers {
		d.beatAt = time.Time{}
	}
	d.wake(time.Now())
}

// Remove stops using a connection. If the neighbour is a suspect, it remains one.
func (d *Detector) Remove(name peer.Name) {
	delete(d.links, name)
	if i := slices.Index(d.watchers, name); i >= 0 {
		d.watchers, d.beatAt = slices.Delete(d.watchers, i, i+1), time.Time{}
		d.wake(time.Now())
	}
}

// Watch records whether a neighbour has promised to send heartbeats.
func (d *Detector) Watch(name peer.Name, watched bool) {
	if l := d.links[name]; l != nil {
		l.watched = watched && l.timeout > 0
		d.wake(time.Now())
	}
}

// Busy records that a message was sent to a neighbour. Only a few connections carry heartbeats, so the
// neighbour is pinged unless something arrives from it soon.
func (d *Detector) Busy(name peer.Name, now time.Time) {
	if l := d.links[name]; l != nil && l.busy.IsZero() && l.timeout > 0 {
		l.busy = now
		d.wake(now.Add(BusyInterval(l.timeout)))
	}
}

// Suspects returns the neighbours that the local peer suspects.
func (d *Detector) Suspects() (list []topology.Stamp) {
	for _, name := range slices.Sorted(maps.Keys(d.own)) {
		list = append(list, d.own[name].stamp)
	}
	return list
}

// wake makes Task run no later than at.
func (d *Detector) wake(at time.Time) {
	d.Task.Schedule(at)
	d.wakeAt = d.Task.Due()
}

// poll schedules the next check for a response.
func (d *Detector) poll(now time.Time, timeout time.Duration) {
	d.wake(now.Add(pollInterval(timeout) + d.Lag()))
}

// Lag returns how late the local process has been running recently. A delay that all connections share counts
// as well. It is measured over a round trip, which passes at least four queues.
func (d *Detector) Lag() time.Duration {
	now := time.Now()
	return max(d.lag.current(now), d.shared.value(now)/4)
}

func (d *Detector) run(now time.Time) {
	d.lag.observe(now, now.Sub(d.wakeAt))
	d.sendHeartbeats(now)
	d.checkHeartbeats(now)
	d.noteOverdue(now)
	accused := d.checkPings(now)
	if refute := d.mustRefute(now); accused || refute {
		d.cfg.Announce()
	}
	d.judge(now)
	d.followUp(now)
}

// sendHeartbeats sends the heartbeats if they are due.
func (d *Detector) sendHeartbeats(now time.Time) {
	if d.cfg.Timeout == 0 || len(d.links) == 0 {
		return
	}
	if !now.Before(d.beatAt) {
		chosen := d.chooseWatchers(now)
		for _, name := range d.watchers {
			if !slices.Contains(chosen, name) {
				d.cfg.SendAlive(name, false)
			}
		}
		for _, name := range chosen {
			d.cfg.SendAlive(name, true)
		}
		d.watchers, d.beatAt = chosen, now.Add(heartbeatInterval(d.cfg.Timeout))
		d.requestHeartbeat(now)
	}
	d.wake(d.beatAt)
}

// requestHeartbeat lets a peer that watches nobody notice that it has been cut off. It pings a neighbour,
// and treats the responses as heartbeats. A deadline for each ping would be the shortest deadline in the
// mesh, and so be the first to raise false alarms under load.
func (d *Detector) requestHeartbeat(now time.Time) {
	if len(d.watchers) == 0 || d.watching() || d.links[d.watchers[0]].timeout == 0 {
		d.polled = nil
		return
	}

	l := d.links[d.watchers[0]]
	if d.polled != l {
		d.polled, d.polledSince = l, now
	}
	l.SendHeartbeat()
}

// lastHeartbeat returns the time from which the deadline for a neighbour's next heartbeat counts. ok is
// false if no heartbeats are expected.
func (d *Detector) lastHeartbeat(l *link) (at time.Time, ok bool) {
	if l == d.polled && l.Heard().Before(d.polledSince) {
		return d.polledSince, true
	}
	return l.Heard(), l.watched || l == d.polled
}

func (d *Detector) watching() bool {
	for _, l := range d.links {
		if l.watched && !l.leaf { // the heartbeats of a leaf are too rare
			return true
		}
	}
	return false
}

// chooseWatchers returns the working neighbours that follow the local peer on a hash ring. In a full
// mesh this gives every peer the same number of neighbours to watch. Hashing separates peers with
// similar names, which often share a rack.
func (d *Detector) chooseWatchers(now time.Time) []peer.Name {
	position := func(n peer.Name) uint64 { return uint64(n) * 0x9e3779b97f4a7c15 }
	distance := func(n peer.Name) uint64 {
		v := (position(n) - position(d.self)) >> 1
		if l := d.links[n]; l.stalled || now.Sub(l.shunned) < shunTime {
			v |= 1 << 63
		}
		return v
	}
	var best []peer.Name
	for name, l := range d.links {
		// Two leaves have long timeouts, and can afford to watch each other.
		if l.leaf && d.cfg.Timeout < l.timeout {
			continue
		}

		best = append(best, name)
		slices.SortFunc(best, func(a, b peer.Name) int { return cmp.Compare(distance(a), distance(b)) })
		best = best[:min(len(best), watchers)]
	}
	return best
}

// ping asks the neighbour for a response, unless a request is outstanding.
func (l *link) ping(now time.Time) {
	if l.asked.IsZero() && l.timeout > 0 {
		l.asked = now
		l.SendHeartbeat()
	}
}

// checkHeartbeats pings the watched neighbours whose heartbeat is overdue, and the neighbours that have
// been silent since a message was sent to them.
func (d *Detector) checkHeartbeats(now time.Time) {
	for _, l := range d.links {
		if !l.busy.IsZero() && d.expired(l.busy, BusyInterval(l.timeout), 0, now) {
			if l.Heard().Before(l.busy) {
				l.ping(now)
			}
			l.busy = time.Time{}
		}
		last, expected := d.lastHeartbeat(l)
		if expected && l.asked.IsZero() && d.expired(last, heartbeatTimeout(l.timeout), d.heartbeatGrace(l, now), now) {
			l.overdue = true
			l.ping(now)
			d.sweep(now, l.timeout)
		}
	}
}

// PingAll tests all connections, because another peer at this site has lost its neighbours.
func (d *Detector) PingAll(now time.Time) { d.sweep(now, heartbeatInterval(d.cfg.Timeout)) }

// sweep pings all neighbours, at most once per pause.
func (d *Detector) sweep(now time.Time, pause time.Duration) {
	if now.Before(d.sweepAt) {
		return
	}
	d.sweepAt = now.Add(pause)
	for _, l := range d.links {
		l.ping(now)
	}
	d.wake(now)
}

// expired reports whether wait has passed since start. If not, it makes Task run again by then. The wait
// is extended by grace, or for the local lag if that is more; both often stem from the same queue.
func (d *Detector) expired(start time.Time, wait, grace time.Duration, now time.Time) bool {
	at := start.Add(wait + max(grace, lagFactor*d.lag.expected(now)))
	if at.After(now) {
		// The extension decays, so the deadline may come sooner than it seems now.
		d.wake(now.Add(min(at.Sub(now), max(wait, time.Second))))
	}
	return !at.After(now)
}

// checkPings suspects the neighbours that have not answered a ping, and clears those that have. It
// reports whether the local peer's suspects have changed.
func (d *Detector) checkPings(now time.Time) (changed bool) {
	for name, l := range d.links {
		if !l.asked.IsZero() && l.Heard().Before(l.asked) {
			d.poll(now, l.timeout)
			if !l.stalled && d.expired(l.asked, pingTimeout(l.timeout, l.Sample().RTT), d.pingGrace(l, now), now) {
				l.stalled = true
				d.cfg.Stalled(name, true)
				d.sweep(now, l.timeout)
			}
			changed = l.stalled && d.accuse(name, l, now) || changed
			continue
		}
		if l.stalled {
			d.cfg.Stalled(name, false)
		}
		if l.watched && !l.asked.IsZero() {
			d.poll(now, l.timeout)
		}
		l.asked = time.Time{}
		l.overdue = false
		l.stalled = false
		if _, accused := d.own[name]; accused {
			delete(d.own, name)
			changed = true
		}
	}
	for name, a := range d.own {
		if d.links[name] == nil && !d.current(a.stamp) {
			delete(d.own, name)
			changed = true
		}
	}
	return changed
}

// accuse lists a stalled neighbour as a suspect, and reports whether that is news. The first new version
// of a suspect may have been announced before it froze, so that version is accused promptly. After another
// refutation only the connection is known to be broken, and the accusation is repeated rarely.
func (d *Detector) accuse(name peer.Name, l *link, now time.Time) bool {
	e := d.topo.Entry(name)
	a, again := d.own[name]
	if e == nil || e.Details.Left() || !again && len(d.own) == topology.MaxSuspects ||
		again && (a.stamp == e.Stamp() || now.Before(a.renewAt)) {
		return false
	}
	d.own[name] = accusation{e.Stamp(), now.Add(accusePause(l.timeout, again) + lagFactor*d.lag.expected(now))}
	return true
}
