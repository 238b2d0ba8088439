package v2

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
)

// The timers of the search for a direct path. See docs/protocol/sessions.md.
const (
	firstRound = 50 * time.Millisecond // between the first two rounds of probes; doubles each time
	rounds     = 6                     // an attempt lasts 3.15 s

	addrsInterval = time.Second            // between checks whether this host's addresses have changed
	offerTimeout  = 10 * time.Second       // until an unanswered offer is repeated
	maxSyncDelay  = 500 * time.Millisecond // a slower answer comes from a stalled connection

	// followerDelay postpones the retries of the end that accepted the session, so that normally the
	// other end's retry comes first and serves both.
	followerDelay = 2 * time.Second
	// retriggerPause keeps the last probes of one end from starting a new attempt at the other end.
	retriggerPause = 5 * time.Second

	// A direct path that fails within flapWindow of being chosen is avoided for minHoldDown, and for
	// twice as long after each further failure.
	flapWindow  = time.Minute
	minHoldDown = time.Second
	maxHoldDown = 30 * time.Second
)

// retryPauses are the pauses after failed attempts. The last value repeats, and also applies after a
// successful attempt. The second pause outlasts the 30 s for which a Linux NAT remembers a probe that
// arrived too early, because that conntrack entry changes the port of the host's own probes. The last
// pause is short enough for a session to be direct again within a minute of a repair.
var retryPauses = [...]time.Duration{5 * time.Second, 35 * time.Second, 50 * time.Second}

// search is the state of a session's search for a direct path. The session's home path is the relay.
type search struct {
	rand    *rand.Rand
	enabled bool // both ends allow direct paths
	keyed   bool
	leader  bool // this end opened the session

	own, remote addrSet
	known       bool      // own has been set
	queried     time.Time // when own was last checked

	offerAt  time.Time // when to start the next attempt
	offered  time.Time // when the unanswered offer was sent, or zero
	offers   ratelimit.Limiter
	failures int // attempts since the last direct path or change of address

	round    int
	roundAt  time.Time // zero between attempts
	ended    time.Time
	birthday birthday
	usualRTT time.Duration // of the current path before the rounds began; zero if unknown

	chosen    time.Time // when the link last moved to a direct path
	holdDown  backoff.Delay
	heldUntil time.Time
}

// becomeSession makes the relay the link's first path.
func (m *machine) becomeSession(p overlay.SessionParams, random *rand.Rand) {
	m.paths = table{current: relayed, home: relayed}
	m.patient = true // the switch ends a session that is not needed
	m.live.Idle = relayHeartbeat
	m.path.assume(minRelaySize, overlay.MTUFromSystem)
	m.search = &search{
		holdDown: backoff.Delay{Min: minHoldDown, Max: maxHoldDown},
		rand:     random, enabled: p.AllowDirect, keyed: p.Key != nil, leader: p.Outbound,
		offers: ratelimit.Limiter{Interval: time.Second, Burst: 4},
	}
}

// tickSearch handles the timers of the search.
func (m *machine) tickSearch(now time.Time) {
	s := m.search
	if !s.enabled || !m.greeted {
		return
	}
	if now.Sub(s.queried) >= addrsInterval { // the machine wakes at least once per heartbeat
		s.queried = now
		m.do(action{kind: queryAddrs})
	}
	if due(s.offerAt, now) && !m.dormant() {
		s.offerAt, s.offered = now.Add(offerTimeout), now
		m.do(action{kind: sendSignal, signal: &signal{step: stepOffer, addrSet: s.own}})
	}
	if due(s.roundAt, now) {
		m.nextRound(now)
	}
	m.tickBirthday(now)
}

// dormant reports whether the link starts no attempts, because the session is idle in a sparse mesh.
func (m *machine) dormant() bool { return m.live.Rest() > 0 }

func due(t, now time.Time) bool { return !t.IsZero() && !now.Before(t) }

// setAddrs records the addresses of this host. A change starts an attempt.
func (m *machine) setAddrs(now time.Time, own addrSet) {
	s := m.search
	if s.known && own.nat == s.own.nat && slices.Equal(own.addrs, s.own.addrs) {
		return
	}
	if s.known || s.leader {
		s.offerAt, s.failures = now, 0
	} else {
		s.offerAt = now.Add(followerDelay)
	}
	s.own, s.known = own, true
}

// receiveSignal handles a step of the exchange that precedes an attempt. The exchange makes both
// ends send their first probes at the same moment, so that each probe finds the remote NAT already
// open.
func (m *machine) receiveSignal(now time.Time, in signal) {
	s := m.search
	if !s.enabled || !m.state.Active() || !m.greeted {
		return
	}
	switch in.step {
	case stepOffer:
		if s.offers.Allow(now) {
			m.setRemote(in.addrSet)
			s.offerAt = now.Add(offerTimeout)
			m.do(action{kind: sendSignal, signal: &signal{step: stepAnswer, addrSet: s.own}})
		}
	case stepAnswer:
		if !s.offered.IsZero() {
			m.setRemote(in.addrSet)
			birthday := m.paths.current == relayed && !m.relayIsFaster() && s.birthdayDue()
			m.do(action{kind: sendSignal, signal: &signal{step: stepStart, birthday: birthday}})
			m.attempt(now.Add(min(now.Sub(s.offered)/2, maxSyncDelay)), birthday)
			s.offered = time.Time{}
		}
	case stepStart:
		m.attempt(now, in.birthday)
	}
}

// setRemote records the peer's addresses, and opens this host's NAT for them.
func (m *machine) setRemote(remote addrSet) {
	m.search.remote = remote
	for _, addr := range remote.addrs {
		m.do(action{kind: sendOpener, seq: untracked, path: endpoints{remote: addr}})
	}
}

// attempt schedules a test of all candidate paths.
func (m *machine) attempt(at time.Time, birthday bool) {
	s := m.search
	m.beginRounds(at)
	for _, path := range m.paths.learned {
		m.paths.add(path)
	}
	for _, addr := range s.remote.addrs {
		m.paths.add(endpoints{remote: addr})
	}
	s.offerAt = time.Time{} // set when the attempt ends
	if birthday && s.keyed {
		s.birthday.plan(at, s.own, s.remote, s.rand)
	}
}

// beginRounds schedules the rounds of probes. The table starts with the relay and the current path,
// against which the candidates are compared.
func (m *machine) beginRounds(at time.Time) {
	s := m.search
	m.paths.entries, s.round, s.roundAt = nil, 0, at
	s.usualRTT = m.live.Quality().Smoothed
	m.paths.add(relayed)
	m.paths.add(m.paths.current)
}

// nextRound probes all candidates, or ends the test after the last round.
func (m *machine) nextRound(now time.Time) {
	s := m.search
	if s.round == rounds {
		s.roundAt, s.ended = time.Time{}, now
		m.choosePath(now)
		m.scheduleRetry(now)
		return
	}
	s.roundAt = now.Add(firstRound << s.round)
	s.round++
	for _, e := range m.paths.entries {
		e.Handle.triggered = false
		m.probe(now, e.Handle)
	}
}

// scheduleRetry sets the time of the next attempt, once the present attempt is over.
func (m *machine) scheduleRetry(now time.Time) {
	s := m.search
	if !s.offerAt.IsZero() || s.active() {
		return
	}
	pause := retryPauses[len(retryPauses)-1]
	if m.paths.current == relayed {
		pause = retryPauses[min(s.failures, len(retryPauses)-1)]
		s.failures++
	}
	if !s.leader {
		pause += followerDelay
	}
	s.offerAt = now.Add(pause)
}

func (s *search) active() bool { return !s.roundAt.IsZero() || s.birthday.active() }

// heard handles an authenticated ping that arrived via path. Its source may be a mapping that a
// symmetric NAT has created for this host alone, so the path is tested immediately.
func (m *machine) heard(now time.Time, path endpoints) {
	s := m.search
	if !s.enabled || !m.greeted || path == relayed || path == m.paths.current {
		return
	}
	isNew := m.paths.learn(path)
	if s.roundAt.IsZero() {
		if m.paths.current != relayed || !isNew && now.Sub(s.ended) < retriggerPause {
			return
		}
		m.beginRounds(now)
	}
	if t := m.paths.add(path); t != nil && s.round > 0 && t.answers == 0 && !t.triggered {
		t.triggered = true
		m.probe(now, t)
	}
}

// moveSession moves the link to a path that carries datagrams of the given size. The previous path stays
// open for datagrams in flight, so nothing is lost.
func (m *machine) moveSession(now time.Time, path endpoints, size int) {
	s := m.search
	m.paths.current, m.path, m.maintained = path, newPath(true), time.Time{}
	s.usualRTT = 0
	if path == relayed {
		m.live.Idle = relayHeartbeat
		m.path.assume(minRelaySize, overlay.MTUFromSystem)
	} else {
		m.live.Idle = heartbeat
		m.path.assume(size, overlay.MTUProbed)
		s.chosen, s.failures, s.birthday = now, 0, birthday{}
		m.do(action{kind: closeSpareSockets})
	}
	m.live = liveness.Monitor{Timers: m.live.Timers} // the round-trip times of the previous path do not apply
	m.live.Start(now)
	m.err = nil
	m.do(action{kind: logAddress})
	if m.state == link.Probing {
		m.establish(now)
		return
	}
	m.state.Apply(link.Answered)
	m.do(action{kind: reportEvent, event: overlay.Event{Kind: overlay.Healthy}})
}

// fallBack returns to the relay after the direct path has failed.
func (m *machine) fallBack(now time.Time) {
	s := m.search
	if now.Sub(s.chosen) >= flapWindow {
		s.holdDown.Reset()
		s.heldUntil = now
	} else {
		s.heldUntil = now.Add(s.holdDown.Next())
	}
	s.offerAt, m.paths.entries, s.roundAt = s.heldUntil, nil, time.Time{}
	m.moveSession(now, relayed, 0)
}

// relayIsFaster reports whether the last attempt has found a direct path, but has preferred the relay.
// Birthday probing would then only find more ports on the same path.
func (m *machine) relayIsFaster() bool {
	return paths.Choose(m.paths.entries, paths.None).Reason == paths.Costlier
}

// whyRelayed explains why the link has no direct path.
func (m *machine) whyRelayed(now time.Time) string {
	s, entries := m.search, m.paths.entries
	i := slices.IndexFunc(entries, func(e paths.Path[*measurement]) bool { return e.Kind == paths.Direct && e.Handle.answers > 0 })
	switch {
	case !s.enabled:
		return "discovery is disabled on one of the peers"
	case now.Before(s.heldUntil):
		return "the direct path is " + errHeldDown.Error()
	case m.relayIsFaster():
		return "the relay is faster than the direct path"
	case slices.ContainsFunc(entries, func(e paths.Path[*measurement]) bool { return e.Handle.loops }):
		return "the peer answers only through a VPN that may run over the overlay"
	case s.own.nat == natSymmetric && s.remote.nat == natSymmetric:
		return "both peers are behind symmetric NATs"
	case s.failures == 0:
		return "searching for a direct path"
	case i >= 0:
		return fmt.Sprintf("the direct path to %s drops large datagrams", entries[i].Handle.remote)
	case len(s.remote.addrs) == 0:
		return "the peer has announced no UDP address"
	case len(s.own.addrs) > 0 && !slices.ContainsFunc(s.remote.addrs, s.own.hasFamilyOf):
		return "the peers have no IP version in common"
	case min(s.own.nat, s.remote.nat) > natCone && s.keyed:
		return fmt.Sprintf("no answer from %s (UDP); both peers may be behind symmetric NATs", s.remote.addrs[0])
	case !s.keyed && max(s.own.nat, s.remote.nat) > natCone:
		return fmt.Sprintf("no answer from %s (UDP); probing a symmetric NAT requires a password", s.remote.addrs[0])
	}
	return fmt.Sprintf("no answer from %s (UDP)", s.remote.addrs[0])
}

func (a addrSet) hasFamilyOf(addr netip.AddrPort) bool {
	return slices.ContainsFunc(a.addrs, func(own netip.AddrPort) bool { return own.Addr().Is4() == addr.Addr().Is4() })
}

// public returns the IPv4 address at which the Internet sees a host, or the zero value.
func (a addrSet) public() netip.AddrPort {
	if len(a.addrs) == 0 || !a.addrs[0].Addr().Is4() {
		return netip.AddrPort{}
	}
	return a.addrs[0]
}
