package v2

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/internal/engine/ratelimit"
	"github.com/overweave/overweave/internal/link/liveness"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// The timers of a link (section 5), and the length of an epoch (section 3).
const (
	firstPing   = 20 * time.Millisecond  // until the second ping; doubles up to fastPing
	fastPing    = 500 * time.Millisecond // while the link is probing or on hold
	slowPing    = 3 * time.Second        // while it is established, without fast failover
	failAfter   = 60 * time.Second       // without any answer since the link was confirmed
	rekeyAfter  = 10 * time.Minute
	rekeyVolume = 1 << 28 // datagrams
)

var (
	errNoAnswer = errors.New("no answer")
	errHeldDown = errors.New("held down after repeated failures")
)

// machine is the state machine of a link (section 5). It has no socket, goroutine or clock: inputs come with the time, and the
// caller carries out the collected actions. It is not safe for concurrent use.
type machine struct {
	overhead int  // from an inner IP packet to the UDP payload, with one frame
	fast     bool // both peers support fast failover
	patient  bool // the connection has a fallback link, so this link never gives up
	state    link.State
	err      error     // why the link is on hold or has failed
	greeted  bool      // the remote's hello was received
	hello    time.Time // when to send the hello; zero once it is sent
	replies  ratelimit.Limiter

	// until the link is established
	confirmed time.Time
	ping      time.Time     // when to send the next ping
	pingDelay backoff.Delay // between pings, until the first answer

	live        liveness.Monitor // runs once the link is established
	paths       table
	uplinks     uplinks
	demand      demand    // set by the caller
	served      demand    // handled since the caller last looked
	alternative bool      // set by the caller: frames have another way to the peer
	tracerSeen  time.Time // set by the caller; see tracerSize
	bypassed    bool      // set by the caller; see Link.SetBypassed
	maintained  time.Time // when maintain last did its work
	takingOver  bool      // a better overlay has failed, and this link has not answered since
	askedHome   time.Time
	search      *search // nil unless the link belongs to a session

	observes bool           // the remote wants to know from which address its pings arrive
	observed netip.AddrPort // what it was last told

	seq         uint64 // of the last ping
	pings       [16]sentPing
	answeredSeq uint64 // the latest ping that was answered
	remoteSeq   uint64 // the highest sequence number of the remote's pings
	rtt         time.Duration

	path     path
	probeSeq uint64 // the last ping that probed the path
	gso      gsoTest

	epoch      uint64 // of the sending direction
	epochSeq   uint64 // the first ping in it
	epochSince time.Time

	actions []action
}

// action is something that the link has to do for the state machine.
type action struct {
	kind   actionKind
	seq    uint64    // of a ping or pong
	size   int       // of a ping: length of the datagram, 0 for the shortest; of a pong: the length that it acknowledges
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
	sendTrain  // pings from seq on, in one write
	sendSingly // turn the segmentation offload off for the remote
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
	openSockets // open the sockets for birthday probing, and send a ping from each
	closeSpareSockets
)

// newMachine returns the state machine of a link whose datagrams have the given source address.
func newMachine(p overlay.Params, source netip.Addr, overhead int) machine {
	m := machine{
		overhead: overhead, fast: p.FastFailover, patient: p.HasFallback, path: newPath(p.FastFailover),
		replies: ratelimit.Limiter{Interval: link.AnswerInterval, Burst: link.AnswerBurst},
	}
	if m.live.Timers = slowTimers; m.fast {
		m.live.Timers = liveness.Fast(heartbeat)
	}
	m.paths.home.local = source
	if p.Outbound {
		m.paths.home.remote = p.RemoteAddr
	}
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

// tickPath sends the next probe of the path, and a small ping behind it. If only the ping is answered, the probe was too long.
func (m *machine) tickPath(now time.Time) {
	if size := m.path.tick(now, m.answeredSeq > m.probeSeq, m.rtt); size != 0 {
		m.seq++
		m.probeSeq = m.seq
		m.do(action{kind: sendPing, seq: m.seq, size: size})
		m.seq++
		m.do(action{kind: sendPing, seq: m.seq})
	}
}

// next returns when tick is due, the zero time if never.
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
		if next = m.confirmed.Add(failAfter); m.ready() {
			earlier(m.ping)
		}
	case link.Established:
		if m.path.search.Running() {
			earlier(m.path.search.Next())
		}
		if m.testable() {
			earlier(m.gso.next)
		}
	}
	if s := m.search; s != nil {
		if s.enabled && m.greeted && m.paths.current == relayed && !m.dormant() { // its pings are too rare to notice a change of address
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

// sent handles the number of datagrams that were sent in an epoch. After rekeyVolume the next answer begins a new one.
func (m *machine) sent(now time.Time, epoch, datagrams uint64) {
	if epoch == m.epoch && datagrams >= rekeyVolume {
		m.epochSince = now.Add(-rekeyAfter)
	}
}

// beginEpoch begins an epoch in the sending direction. It must not be called again before a ping of this epoch is answered, which
// shows that the remote has followed.
func (m *machine) beginEpoch(now time.Time) {
	m.epoch++
	m.epochSince = now
	m.epochSeq = m.seq + 1
	m.do(action{kind: rekey})
}

// requestPathMTU has the system asked for the path MTU. Repeated requests are combined.
func (m *machine) requestPathMTU() {
	if m.state.Established() && !slices.ContainsFunc(m.actions, func(a action) bool { return a.kind == queryPathMTU }) {
		m.do(action{kind: queryPathMTU})
	}
}

// systemMTU handles the path MTU that the system believes in.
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
