package detector

import (
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// A suspicion concerns one version of a peer, and ends when a newer version arrives.
type suspicion struct {
	report
	messenger peer.Name // the neighbour that delivered it; zero for the local peer's own accusation
	since     time.Time // when the local peer learned of it
	timeout   time.Duration
	failed    bool
	answered  bool // the suspect is a neighbour and has been heard since the last ping

	failedAt   time.Time
	followedUp bool
}

// A report summarizes the accusations of one suspect.
type report struct {
	accuser  peer.Name // any of the accusers
	accusers int
	first    bool // an accuser lists it first; a peer that is briefly cut off counts as one false alarm
}

// Observe examines an entry that a neighbour has just delivered. It reports whether the entry is urgent,
// because it raises or refutes a suspicion or announces that the peer is leaving.
func (d *Detector) Observe(e *topology.Entry, from peer.Name, now time.Time) (urgent bool) {
	if d.topo.Size() >= topology.LargeMesh {
		d.lag.update(now)
	}
	if len(d.accusers) == 0 && len(d.suspects) == 0 && !e.Details.HasSuspects() {
		return e.Details.Left()
	}
	known, list := d.accusers[e.Name], []topology.Stamp(nil)
	if e.Details.HasSuspects() {
		list = e.Details.Profile().Suspects
		d.accusers[e.Name] = list
	} else {
		delete(d.accusers, e.Name)
	}
	for _, s := range list {
		// The accusation may be withdrawn before Task runs. It must be refuted even then, because peers
		// that have already reached a verdict keep it until they see a new version.
		d.accused = d.accused || d.needsRefutation(s)
		if slices.Contains(known, s) {
			continue
		}
		urgent = urgent || d.suspects[s] == nil
		d.messenger = from
		if l := d.links[e.Name]; l != nil && s.Name == d.self {
			l.shunned = now
		}
	}
	for s := range d.suspects {
		urgent = urgent || s.Name == e.Name && !d.current(s)
	}
	for _, accused := range d.accusers { // includes accusations that judge has not seen yet
		urgent = urgent || slices.ContainsFunc(accused, func(s topology.Stamp) bool { return s.Name == e.Name && s.Version+1 == e.Version })
	}
	urgent = urgent || len(list) < len(known) // a withdrawal must get as far as the accusation did
	if urgent || !slices.Equal(known, list) {
		d.wake(now.Add(d.lag.current(now) / 4)) // an overloaded peer handles several accusations at once
	}
	return urgent || e.Details.Left()
}

// PeersRemoved tells the Detector that peers have been removed from the topology.
func (d *Detector) PeersRemoved(now time.Time) { d.wake(now) }

// current reports whether the suspect is known and has not announced a newer version.
func (d *Detector) current(s topology.Stamp) bool {
	e := d.topo.Entry(s.Name)
	return e != nil && e.UID == s.UID && e.Version <= s.Version
}

// needsRefutation reports whether s is a suspicion of the local peer that has not been refuted yet. If
// the suspicion names an old version, the accuser has missed the current version, so it counts too.
func (d *Detector) needsRefutation(s topology.Stamp) bool {
	if s.Name != d.self {
		return false
	}
	own := d.topo.Own()
	return s.UID == own.UID && s.Version >= d.refuted && s.Version <= own.Version
}

// mustRefute reports whether the local peer has been suspected and should announce a new version now.
func (d *Detector) mustRefute(now time.Time) bool {
	if !d.accused {
		return false
	}
	if now.Before(d.refuteAt) {
		d.wake(d.refuteAt)
		return false
	}
	d.accused = false
	d.refuted, d.refuteAt = d.topo.Own().Version+1, now.Add(pollInterval(max(d.cfg.Timeout, topology.MinTimeout)))
	return true
}

// judge updates the suspicions from the accusations of all peers, and declares the suspects failed
// whose time is up.
func (d *Detector) judge(now time.Time) {
	if len(d.own)+len(d.accusers)+len(d.suspects) == 0 {
		return
	}
	standing := map[topology.Stamp]report{}
	for _, a := range d.own {
		standing[a.stamp] = report{accuser: d.self, accusers: 1}
	}
	for accuser, list := range d.accusers {
		if d.topo.Entry(accuser) == nil {
			delete(d.accusers, accuser)
			continue
		}
		for i, s := range list {
			r := standing[s]
			standing[s] = report{accuser: accuser, accusers: r.accusers + 1, first: r.first || i == 0}
		}
	}
	changed := false
	for s, state := range d.suspects {
		// A verdict outlasts the accusation, whose author may have left. Only the peer can revoke it.
		if _, stands := standing[s]; !d.current(s) || !stands && !state.failed {
			changed = changed || state.failed
			if state.first && !state.failed && d.topo.Entry(s.Name) != nil {
				d.lag.falseAlarm(now)
			}
			delete(d.suspects, s)
		}
	}
	for s, r := range standing {
		if d.suspects[s] == nil && s.Name != d.self && d.current(s) {
			d.suspect(s, r, now)
		}
	}
	for s, state := range d.suspects {
		state.accusers = standing[s].accusers
		changed = d.review(s, state, now) || changed
	}
	if changed {
		d.cfg.Changed()
	}
}

func (d *Detector) suspect(s topology.Stamp, r report, now time.Time) {
	timeout := d.topo.Entry(s.Name).Details.Profile().Timeout
	if timeout == 0 {
		return
	}

	state := &suspicion{since: now, timeout: timeout, report: r}
	if r.accuser != d.self {
		state.messenger = d.messenger
	}
	d.suspects[s] = state

	// The ping gives a neighbour a direct way to prove that it is alive. If it stays unanswered, it
	// also makes an idle connection time out. One accusation is enough, so the ping is not tracked.
	if l := d.links[s.Name]; l != nil {
		l.SendHeartbeat()
	}
}

// review decides whether a suspect has failed, and reports whether the verdict has changed.
func (d *Detector) review(s topology.Stamp, state *suspicion, now time.Time) (changed bool) {
	l := d.links[s.Name]
	if l != nil && l.Heard().After(state.since) {
		// The neighbour is alive, although its refutation has not arrived. Test it again later.
		changed, state.failed, state.since = state.failed, false, now
		state.answered = true
	}
	if state.failed {
		if l != nil {
			d.wake(now.Add(heartbeatInterval(state.timeout)))
		}
		return false
	}
	if !d.expired(state.since, refutationTimeout(state.timeout), d.refutationGrace(state, now), now) {
		d.poll(now, state.timeout)
		return changed
	}
	if state.answered && l != nil {
		state.answered, state.since = false, now
		l.SendHeartbeat()
		d.poll(now, state.timeout)
		return changed
	}
	state.failed, state.failedAt = true, now
	return true
}

// Failed returns the peers that have been declared failed.
func (d *Detector) Failed() (names []peer.Name) {
	for s, state := range d.suspects {
		if state.failed && d.current(s) {
			names = append(names, s.Name)
		}
	}
	return names
}

// Accused returns the peers that any peer suspects, and that have not refuted the suspicion yet. A peer may
// appear more than once.
func (d *Detector) Accused() (names []peer.Name) {
	for _, list := range append(slices.Collect(maps.Values(d.accusers)), d.Suspects()) {
		for _, s := range list {
			if s.Name != d.self && d.current(s) {
				names = append(names, s.Name)
			}
		}
	}
	return names
}

// HasFailed reports whether a peer has been declared failed.
func (d *Detector) HasFailed(name peer.Name) bool { return slices.Contains(d.Failed(), name) }
