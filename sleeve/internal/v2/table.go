package v2

import (
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
)

const (
	maxUplinks = 4 // addresses that a peer announces or tries as a source
	maxLearned = 3 // most recent source addresses of the peer's pings
	maxPaths   = (2 + maxUplinks) * (1 + maxLearned + maxUplinks)

	// answersToMove is how many answers a path needs before it is used. A single answer could merely
	// have overtaken the answer on the current path when a partition heals.
	answersToMove = 2

	// The direct path of a session has to carry datagrams of minDirectSize, as QUIC requires too.
	// Otherwise it could answer every probe and still drop the frames.
	minDirectSize = 1200
	// usualSize is the length of a datagram with a full frame at the default overlay MTU.
	usualSize = 1376 + 14 + frameOverhead + tagLen

	// relayPenalty is added to the round-trip time of the relay, because relaying costs a third host
	// bandwidth and CPU time.
	relayPenalty = 20 * time.Millisecond
	// A session leaves a working direct path only if the new path's round-trip time is at least
	// minGain below three quarters of the current path's.
	minGain = 2 * time.Millisecond

	// The top byte of a ping's sequence number is tagCurrent for a heartbeat. A probe of a table entry
	// has tagProbe there, followed by 48 random bits and an 8-bit counter. A peer cannot guess that
	// number, and so cannot direct frames at a third party by forging the answers.
	tagShift   = 56
	tagCurrent = 0
	tagProbe   = 254
	// untracked is the sequence number of pings whose answers do not matter.
	untracked = tagProbe << tagShift
)

// endpoints identify a path across the underlay.
type endpoints struct {
	local  netip.Addr // zero: the routing table selects the source address
	remote netip.AddrPort
	socket uint32 // zero for the overlay's socket; otherwise the ID of a session's spare socket
}

// relayed is the path of a session that leads through other peers.
var relayed = endpoints{socket: math.MaxUint32}

func (e endpoints) valid() bool { return e.remote.IsValid() || e == relayed }

// A table holds the paths of one link. The link of a connection fills it while its current path is
// silent (uplinks.go), and the link of a session fills it in each attempt (search.go).
type table struct {
	current endpoints   // carries the frames; remote is zero while unknown
	home    endpoints   // the path on which the link was established
	learned []endpoints // where the peer's pings have come from, newest first
	entries []paths.Path[*measurement]
}

// A measurement holds the results of probing one path.
type measurement struct {
	endpoints
	nonce  uint64
	probes uint8
	sent   [8]time.Time // of the latest probes; zero once answered

	answers     int
	longAnswers int           // answers to probes of at least minDirectSize
	size        int           // the longest datagram that was acknowledged
	rtt         time.Duration // the lowest round-trip time
	loops       bool          // a tracer seems to have crossed the overlay
	triggered   bool          // a ping from the peer has caused a probe in this round
}

// index returns the index of a path, which it adds if necessary, or paths.None if the table is full.
func (t *table) index(path endpoints) int {
	i := slices.IndexFunc(t.entries, func(e paths.Path[*measurement]) bool { return e.Handle.endpoints == path })
	if i >= 0 || len(t.entries) >= maxPaths && path != t.current {
		return i
	}
	e := paths.Path[*measurement]{Overlay: Name, Handle: &measurement{endpoints: path, nonce: rand.Uint64()>>16 | 1}}
	if path == relayed {
		e.Kind = paths.Relay
	}
	t.entries = append(t.entries, e)
	return len(t.entries) - 1
}

// add returns the measurement of a path, which it adds if necessary, or nil if the table is full.
func (t *table) add(path endpoints) *measurement {
	if i := t.index(path); i != paths.None {
		return t.entries[i].Handle
	}
	return nil
}

// learn records the source of a ping, and reports whether it is new. A peer that has roamed, or
// whose NAT mapping has changed, is found this way.
func (t *table) learn(path endpoints) bool {
	if slices.Contains(t.learned, path) {
		return false
	}
	t.learned = append([]endpoints{path}, t.learned[:min(len(t.learned), maxLearned-1)]...)
	return true
}

// proven reports whether the answers on a path are enough to move frames to it.
func (m *machine) proven(p *measurement) bool {
	switch {
	case m.search == nil:
		return p.answers >= answersToMove
	case p.endpoints == relayed:
		return p.answers > answersToMove
	}
	return p.longAnswers >= answersToMove
}

// assess returns the state and the cost of a path.
//
// The link of a connection prefers its home path, because a backup uplink is often slower or
// metered. The link of a session prefers the lowest round-trip time.
func (m *machine) assess(now time.Time, p *measurement) (state paths.State, cost paths.Cost) {
	current := p.endpoints == m.paths.current
	if current || m.proven(p) {
		state = paths.Up
	}
	switch {
	case m.search == nil:
		if p.endpoints != m.paths.home {
			cost = 1
		}
		if current && m.currentIsSilent() {
			state = paths.Down
		}
	case p.endpoints == relayed:
		cost = paths.Cost(m.competingRTT(p) + relayPenalty)
		if p.answers == 0 {
			state = paths.Untested
		}
	case current:
		cost = paths.Cost(m.competingRTT(p)*3/4 - minGain)
	case now.Before(m.search.heldUntil):
		state = paths.Held
	default:
		cost = paths.Cost(p.rtt)
	}
	return state, cost
}

// competingRTT returns the round trip by which a session's path competes. On a slow uplink, the probes of an
// attempt form a queue. It can delay all probes of the current path, and miss one probe of a longer path.
func (m *machine) competingRTT(p *measurement) time.Duration {
	usual := m.search.usualRTT
	if p.endpoints != m.paths.current || usual == 0 {
		return p.rtt
	}
	return min(p.rtt, usual)
}

// choosePath moves the link to the best path in its table.
func (m *machine) choosePath(now time.Time) {
	t := &m.paths
	current := t.index(t.current)
	for i := range t.entries {
		e := &t.entries[i]
		e.State, e.Cost = m.assess(now, e.Handle)
	}
	choice := paths.Choose(t.entries, current)
	if choice.Best == current || choice.Reason == paths.NothingWorks {
		return
	}
	if best := t.entries[choice.Best].Handle; m.search != nil {
		m.moveSession(now, best.endpoints, best.size)
	} else {
		m.moveConnection(now, best.endpoints)
	}
}

// probe pings a path. The long pings that a session needs are sent only after the path has answered.
func (m *machine) probe(now time.Time, p *measurement) {
	p.probes++
	p.sent[int(p.probes)%len(p.sent)] = now
	ping := action{kind: sendPing, seq: tagProbe<<tagShift | p.nonce<<8 | uint64(p.probes), path: p.endpoints}
	switch {
	case p.endpoints == relayed:
	case p.answers == 0:
		ping.kind = sendProbe
	case m.search != nil && !m.proven(p):
		for _, ping.size = range slices.Compact([]int{max(m.path.size, usualSize), usualSize, minDirectSize}) {
			m.do(ping)
		}
		return
	}
	m.do(ping)
}

// probeAnswered handles the answer to a probe that was size bytes long. seq lacks its tag.
func (m *machine) probeAnswered(now time.Time, seq uint64, size int) {
	i := slices.IndexFunc(m.paths.entries, func(e paths.Path[*measurement]) bool { return e.Handle.nonce == seq>>8 })
	if i < 0 || m.search != nil && m.search.roundAt.IsZero() {
		return
	}
	p := m.paths.entries[i].Handle
	p.size = max(p.size, min(size, max(m.path.size, usualSize)))
	sent := &p.sent[int(uint8(seq))%len(p.sent)]
	if sent.IsZero() {
		return
	}
	// After so many further probes, sent holds the time of a later probe.
	outdated := int(p.probes-uint8(seq)) >= len(p.sent)
	if size == tracerSize && (outdated || m.bypassed && m.paths.current == relayed || !m.tracerSeen.Before(*sent)) {
		p.loops = true
		return
	}
	if rtt := now.Sub(*sent); p.answers == 0 || rtt < p.rtt {
		p.rtt = rtt
	}
	*sent = time.Time{}
	p.answers++
	if size >= minDirectSize {
		p.longAnswers++
	}
	if m.search != nil && p.endpoints != relayed && !m.proven(p) && (p.answers == 1 || size >= minDirectSize) {
		m.probe(now, p)
	}
	if m.search == nil || m.paths.current == relayed { // a session leaves a direct path only after the last round
		m.choosePath(now)
	}
}
