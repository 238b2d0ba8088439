package v2

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// The timers of a link (section 5), and the limits of an epoch (section 3).
const (
	// The first ping is dropped if it overtakes the hello, and frames are waiting after a restart.
	firstPing   = 5 * time.Millisecond   // until the second ping; doubles up to fastPing
	fastPing    = 500 * time.Millisecond // while the link is probing or on hold
	slowPing    = 3 * time.Second        // while it is established, without fast failover
	failAfter   = 60 * time.Second       // a link that has never been answered fails after this time
	rekeyAfter  = 10 * time.Minute
	rekeyVolume = 1 << 28 // datagrams
)

var (
	errNoAnswer = errors.New("no answer")
	errHeldDown = errors.New("held down after repeated failures")
)

// machine is the state machine of a link (section 5). It has no socket, goroutine or clock. The
// caller passes the current time with each input, and executes the actions that the machine
// collects. It is not safe for concurrent use.
type machine struct {
	overhead int  // bytes that a datagram with one frame adds to an inner IP packet
	fast     bool // both peers support fast failover
	patient  bool // the connection has a fallback link, so this link never gives up
	state    link.State
	err      error     // why the link is on hold or has failed
	greeted  bool      // the remote's hello was received
	hello    time.Time // when to send the hello; zero once it is sent
	replies  ratelimit.Limiter

	// These fields are used until the link is established.
	confirmed time.Time
	ping      time.Time     // when to send the next ping
	pingDelay backoff.Delay // between pings, until the first answer

	live        liveness.Monitor // runs once the link is established
	paths       table
	uplinks     uplinks
	demand      demand    // set by the caller
	served      demand    // demand handled since the last Link.publish
	alternative bool      // set by the caller: frames have another way to the peer
	tracerSeen  time.Time // set by the caller; see tracerSize
	bypassed    bool      // set by the caller; see Link.SetBypassed
	maintained  time.Time // when maintain last did the work of an idle link
	verified    time.Time // when it last verified the path MTU
	takingOver  bool      // a better overlay has failed, and this link has not answered since
	askedHome   time.Time
	search      *search // nil unless the link belongs to a session

	observes bool           // the peer has asked for the source address of its pings
	observed netip.AddrPort // the address last reported to the peer

	seq         uint64 // sequence number of the last ping sent
	pings       [16]sentPing
	answeredSeq uint64 // the latest ping that was answered
	proofAfter  uint64 // only the answer to a later ping gives the proof that takeOver has asked for
	remoteSeq   uint64 // the highest sequence number of the remote's pings
	rtt         time.Duration

	path     path
	probeSeq uint64 // sequence number of the last path MTU probe
	gso      gsoTest

	epoch      uint64 // the current sending epoch
	epochSeq   uint64 // sequence number of the first ping in that epoch
	epochSince time.Time

	actions []action
}

// An action is a side effect that the link executes for the state machine.
type action struct {
	kind   actionKind
	seq    uint64    // of a ping or pong
	size   int       // ping: datagram length, or 0 for the minimum; pong: the acknowledged length
	path   endpoints // of a ping or pong; zero for the current path
	event  overlay.Event
	lossy  bool
	signal *signal
}

type actionKind uint8

const (
	sendHello actionKind = iota
	sendPing
	sendProbe  // a ping to an address that has not answered
	sendTrain  // trainLen pings starting at seq, in one write
	sendSingly // disable segmentation offload for the peer
	sendPong
	queryPathMTU // ask the system, and call systemMTU
	queryUplinks // ask the system, and set uplinks.local
	rekey
	reportEvent
	reportLoss
	logAddress   // the link has moved to another path
	sendObserved // tell the remote the address in path

	// The remaining kinds occur only in sessions.
	queryAddrs // gather this host's addresses, and call setAddrs
	sendSignal
	sendOpener // a ping with a low TTL
	sendBirthdayProbe
	openSpareSocket // open a socket for birthday probing, and send a ping from it
	closeSpareSockets
)

// newMachine returns the state machine of a link whose datagrams have the given source address.
func newMachine(p overlay.Params, source netip.Addr, overhead int) machine {
	m := machine{
		overhead: overhead, fast: p.FastFailover, patient: p.HasFallback, path: newPath(p.FastFailover),
		replies: ratelimit.Limiter{Interval: link.AnswerInterval, Burst: link.AnswerBurst},
	}
	m.live.Timers = slowTimers
	if m.fast {
		m.live.Timers = liveness.Fast(heartbeat)
	}
	m.paths.home.local, m.paths.home.remote = source, p.RemoteAddr
	m.paths.current = m.paths.home
	return m
}

func (m *machine) do(a action) { m.actions = append(m.actions, a) }

// take returns the collected actions. Further actions are collected in buf.
func (m *machine) take(buf []action) []action {
	taken := m.actions
	m.actions = buf[:0]
	return taken
}

// ready reports whether datagrams can be sent.
func (m *machine) ready() bool {
	return m.state.Active() && m.greeted && m.paths.current.valid()
}

// confirm starts the link.
func (m *machine) confirm(now time.Time) {
	m.state.Apply(link.Confirmed)
	m.hello, m.ping, m.confirmed, m.epochSince = now, now, now, now
	m.tick(now)
}

// helloFailed schedules the hello again after it could not be sent.
func (m *machine) helloFailed(now time.Time) { m.hello = now.Add(fastPing) }

// receiveHello handles the remote's hello.
func (m *machine) receiveHello(now time.Time) {
	m.greeted = true
	m.ping = now
	m.tick(now)
}

// tick handles the timers that are due. It may be called at any time.
func (m *machine) tick(now time.Time) {
	if !m.state.Active() {
		return
	}
	if m.patient && now.Sub(m.confirmed) >= failAfter {
		m.confirmed = now
	}
	if m.state == link.Probing && now.Sub(m.confirmed) >= failAfter {
		m.state.Apply(link.TimedOut)
		m.err = link.Silence(errNoAnswer, m.paths.current.remote, failAfter)
		m.do(action{kind: reportEvent, event: overlay.Event{Kind: overlay.Failed, Err: m.err}})
		return
	}
	if !m.hello.IsZero() && !now.Before(m.hello) {
		m.hello = time.Time{}
		m.do(action{kind: sendHello})
	}
	switch {
	case m.state.Established():
		m.tickLiveness(now)
	case m.ready() && !now.Before(m.ping):
		m.sendPing(now)
		m.pingDelay.Min, m.pingDelay.Max = firstPing, fastPing
		if rest := m.live.Rest(); rest > 0 { // no frames are waiting, and the peer may be overloaded
			m.pingDelay.Min, m.pingDelay.Max = fastPing, rest
		}
		m.ping = now.Add(m.pingDelay.Next())
	}
	if m.search != nil {
		m.tickSearch(now)
	}
	if m.state == link.Established {
		m.tickPath(now)
		m.tickGSOTest(now)
	}
}

// tickPath sends the next path MTU probe, followed by a short ping. If only the short ping is
// answered, the probe was too long.
func (m *machine) tickPath(now time.Time) {
	if size := m.path.tick(now, m.answeredSeq > m.probeSeq, m.rtt); size != 0 {
		m.seq++
		m.probeSeq = m.seq
		m.do(action{kind: sendPing, seq: m.seq, size: size})
		m.seq++
		m.do(action{kind: sendPing, seq: m.seq})
	}
}

// next returns the time at which tick must be called, or the zero time if no timer is running.
func (m *machine) next() time.Time {
	if !m.state.Active() {
		return time.Time{}
	}
	next := m.live.Next()
	earlier := func(t time.Time) {
		if !t.IsZero() && t.Before(next) {
			next = t
		}
	}
	switch m.state {
	case link.Probing:
		next = m.confirmed.Add(failAfter)
		if m.ready() {
			earlier(m.ping)
		}
	case link.Established:
		if m.path.search.Running() {
			earlier(m.path.search.Next())
		}
		if m.testable() && m.wantsGSOTest() {
			earlier(m.gso.next)
		}
	}
	if s := m.search; s != nil {
		if s.enabled && m.greeted && m.paths.current == relayed && !m.dormant() { // relayed pings are too rare to notice a change of address
			earlier(s.queried.Add(heartbeat))
		}
		if !m.dormant() {
			earlier(s.offerAt)
		}
		earlier(s.roundAt)
		earlier(s.birthday.openAt)
		earlier(s.birthday.next)
	}
	earlier(m.hello)
	return next
}

// sent records how many datagrams have been sent in an epoch. Once the count reaches rekeyVolume,
// the epoch is backdated so that the next pong starts a new epoch.
func (m *machine) sent(now time.Time, epoch, datagrams uint64) {
	if epoch == m.epoch && datagrams >= rekeyVolume {
		m.epochSince = now.Add(-rekeyAfter)
	}
}

// beginEpoch starts the next sending epoch. It must not be called again until a ping of the new
// epoch has been answered, which proves that the peer has advanced too.
func (m *machine) beginEpoch(now time.Time) {
	m.epoch++
	m.epochSince = now
	m.epochSeq = m.seq + 1
	m.do(action{kind: rekey})
}

// requestPathMTU schedules a query of the kernel's path MTU, unless a query is already pending.
func (m *machine) requestPathMTU() {
	if m.state.Established() && !slices.ContainsFunc(m.actions, func(a action) bool { return a.kind == queryPathMTU }) {
		m.do(action{kind: queryPathMTU})
	}
}

// systemMTU handles the path MTU that the kernel reports.
func (m *machine) systemMTU(now time.Time, pmtu int) {
	if !m.state.Established() {
		return
	}
	m.path.systemLimit(now, min(pmtu-udp.Overhead(m.paths.current.remote.Addr()), udp.MaxDatagram))
	m.tick(now)
}

// mtu returns the length of the largest inner IP packet that fits into one datagram, 0 while unknown.
func (m *machine) mtu() int {
	if m.path.size == 0 {
		return 0
	}
	return m.path.size - m.overhead
}
