package v1

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// The timers of a link (section 9.2).
const (
	firstHeartbeat   = 25 * time.Millisecond  // doubles up to fastHeartbeat; Weave Net starts with fastHeartbeat
	fastHeartbeat    = 500 * time.Millisecond // until the link is established
	slowHeartbeat    = 10 * time.Second
	heartbeatTimeout = 60 * time.Second
	fragTestInterval = 5 * time.Minute
)

var errNoHeartbeat = errors.New("no heartbeat")

// machine is the state machine of a link (section 9). It has no socket, goroutine or clock. The
// caller passes the current time with each input, and executes the actions that the machine
// collects. It is not safe for concurrent use.
type machine struct {
	uid     uint64 // UID of the mesh connection
	state   link.State
	err     error          // why the link failed
	remote  netip.AddrPort // zero while unknown
	heard   bool           // a valid heartbeat has arrived, and ConnectionEstablished was sent
	replies ratelimit.Limiter

	interval  time.Duration // between heartbeats
	heartbeat time.Time     // when to send the next heartbeat
	deadline  time.Time     // the link fails unless a heartbeat arrives by then
	fragTest  time.Time     // when to send the next fragmentation test

	fragTrusted bool // the remote receives fragmented datagrams
	mtuState

	actions []action
}

// An action is a side effect that the link executes for the state machine.
type action struct {
	kind  actionKind
	value int // sendMTUTest: the MTU; sendControl: the tag
	mtu   int // sendControl with tagMTUVerified
	event overlay.Event
}

type actionKind uint8

const (
	sendHeartbeat actionKind = iota
	sendFragTest
	sendMTUTest
	queryPathMTU // ask the system, and call systemMTU
	sendControl
	reportEvent
	logAddress // the address of the remote has changed
)

func newMachine(p overlay.Params, overhead int) machine {
	m := machine{
		uid: p.ConnUID, interval: firstHeartbeat, mtuState: newMTUState(overhead),
		replies: ratelimit.Limiter{Interval: link.AnswerInterval, Burst: link.AnswerBurst},
	}
	if p.Outbound {
		m.remote = p.RemoteAddr
	}
	return m
}

func (m *machine) do(a action) { m.actions = append(m.actions, a) }

// take returns the collected actions. Further actions are collected in buf.
func (m *machine) take(buf []action) []action {
	taken := m.actions
	m.actions = buf[:0]
	return taken
}

// confirm starts the link.
func (m *machine) confirm(now time.Time) {
	m.state.Apply(link.Confirmed)
	m.heartbeat, m.deadline = now, now.Add(heartbeatTimeout)
	m.tick(now)
}

// tick handles the timers that are due. It may be called at any time.
func (m *machine) tick(now time.Time) {
	if !m.state.Active() {
		return
	}
	if !now.Before(m.deadline) {
		m.state.Apply(link.TimedOut)
		m.err = link.Silence(errNoHeartbeat, m.remote, heartbeatTimeout)
		m.do(action{kind: reportEvent, event: overlay.Event{Kind: overlay.Failed, Err: m.err}})
		return
	}
	if m.remote.IsValid() && !now.Before(m.heartbeat) {
		m.heartbeat = now.Add(m.interval)
		// The first heartbeat is lost if it overtakes the remote's end of the handshake.
		m.interval = max(m.interval, min(2*m.interval, fastHeartbeat))
		m.do(action{kind: sendHeartbeat})
		m.requestPathMTU()
	}
	if m.state == link.Established {
		if !now.Before(m.fragTest) {
			m.fragTest, m.fragTrusted = now.Add(fragTestInterval), false
			m.do(action{kind: sendFragTest})
		}
		m.verifyMTU(now)
	}
	m.tickSearch(now)
}

// next returns the time at which tick must be called, or the zero time if no timer is running.
func (m *machine) next() time.Time {
	if !m.state.Active() {
		return time.Time{}
	}
	next := m.deadline
	earlier := func(t time.Time) {
		if t.Before(next) {
			next = t
		}
	}
	if m.remote.IsValid() {
		earlier(m.heartbeat)
	}
	if m.state == link.Established {
		earlier(m.fragTest)
		earlier(m.verifyAt)
	}
	if m.search.Running() {
		earlier(m.search.Next())
	}
	return next
}

// special handles a special frame (section 7) from the remote.
func (m *machine) special(now time.Time, from netip.AddrPort, frame []byte) {
	if !m.state.Active() {
		return
	}
	switch body := frame[overlay.HeaderLen:]; {
	case len(frame) == heartbeatLen:
		if binary.BigEndian.Uint64(body) == m.uid {
			m.receiveHeartbeat(now, from)
		}
	case len(frame) == fragTestLen:
		if bytes.Count(body, []byte{0}) == len(body) {
			m.reply(now, action{kind: sendControl, value: tagFragmentsOK})
		}
	case len(body) >= minTestMTU:
		m.reply(now, action{kind: sendControl, value: tagMTUVerified, mtu: len(body)})
	}
}

// reply answers a test, unless the rate limit is reached.
func (m *machine) reply(now time.Time, a action) {
	if len(m.actions) < link.AnswerBurst && m.replies.Allow(now) {
		m.do(a)
	}
}

// receiveHeartbeat handles a valid heartbeat. Its source becomes the destination of all further
// datagrams.
func (m *machine) receiveHeartbeat(now time.Time, from netip.AddrPort) {
	m.deadline = now.Add(heartbeatTimeout)
	if m.remote != from {
		if m.remote.IsValid() {
			m.do(action{kind: logAddress})
		}
		m.remote = from
	}
	if !m.heard {
		m.heard = true
		m.do(action{kind: sendControl, value: tagEstablished})
	}
	m.tick(now)
}

// controlFailed handles an error of SendControl. ConnectionEstablished is sent again after the next heartbeat. The replies to
// tests are not repeated, since the remote repeats its tests.
func (m *machine) controlFailed(tag int) {
	if tag == tagEstablished {
		m.heard = false
	}
}

// control handles a control message of the remote (section 8).
func (m *machine) control(now time.Time, tag byte, payload []byte) {
	if !m.state.Active() {
		return
	}
	switch tag {
	case tagEstablished:
		if m.state == link.Probing && m.remote.IsValid() {
			m.establish(now)
		}
	case tagFragmentsOK:
		m.fragTrusted = m.state == link.Established
	case tagMTUVerified:
		if len(payload) >= 2 && m.search.Running() {
			m.verified(now, int(binary.BigEndian.Uint16(payload)))
			m.tick(now)
		}
	}
}

// establish handles the first ConnectionEstablished of the remote (section 9.3).
func (m *machine) establish(now time.Time) {
	m.state.Apply(link.Answered)
	m.interval = slowHeartbeat
	m.heartbeat, m.fragTest = now.Add(slowHeartbeat), now
	m.verifyAt = now.Add(verifyInterval)
	m.do(action{kind: queryPathMTU}) // must precede the report, which allows frames to be sent
	m.do(action{kind: reportEvent, event: overlay.Event{Kind: overlay.Established}})
	m.tick(now)
}

// tickSearch sends the next test of a running MTU search. A size counts as too large only if a test
// of the minimum size is acknowledged meanwhile. Otherwise a short outage would lower the MTU.
func (m *machine) tickSearch(now time.Time) {
	running := m.search.Running()
	if size := m.search.Tick(now, firstRetry, m.carries); size != 0 {
		m.carries = false
		m.do(action{kind: sendMTUTest, value: size})
		if m.search.First() {
			m.tested = now
		} else if now.Sub(m.tested) >= doubtAfter {
			m.do(action{kind: sendMTUTest, value: minTestMTU})
		}
	}
	if running && !m.search.Running() {
		m.endSearch()
	}
}

// requestPathMTU schedules a query of the kernel's path MTU, unless a query is already pending.
func (m *machine) requestPathMTU() {
	if m.state.Established() && !slices.Contains(m.actions, action{kind: queryPathMTU}) {
		m.do(action{kind: queryPathMTU})
	}
}

// systemMTU handles the path MTU that the kernel reports. A smaller MTU is used immediately and
// then tested. A larger MTU is tested before it is used.
func (m *machine) systemMTU(now time.Time, pmtu int) {
	mtu := max(min(pmtu, ippacket.MaxIP)-m.packetOverhead(), minTestMTU)
	switch {
	case !m.state.Established():
		return
	case m.search.Running() && mtu >= m.search.Size:
		return
	case mtu < m.mtu:
		m.searchFrom(mtu)
		m.setMTU(mtu, overlay.MTUFromSystem)
	case mtu > m.mtu && (mtu != m.believed || !now.Before(m.growAt)):
		m.growAt = now.Add(growInterval)
		m.search.Start(m.mtu, mtu, 1)
	}
	m.believed = mtu
	m.tick(now)
}

// packetOverhead is the difference in length between an inner IP packet and the outer one.
func (m *machine) packetOverhead() int { return m.overhead + udp.Overhead(m.remote.Addr()) }
