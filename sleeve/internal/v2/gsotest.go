package v2

import (
	"time"

	"github.com/overweave/overweave/mesh/overlay"
)

const (
	trainLen    = 8               // number of pings in a train
	gsoTries    = 5               // consecutive failures required, because congestion may drop a train
	gsoPause    = time.Minute     // between successful tests
	singlyPause = 5 * time.Minute // between renewals of SendSingly, whose effect expires
)

// gsoTest detects paths that drop datagrams sent with UDP segmentation offload. On virtual links,
// such datagrams reach the peer's packet filter as one large packet. A rule that limits the packet
// length may drop that packet, although each datagram alone would pass.
//
// Each test sends a train of full-size pings in one GSO write, followed by a single ping of the
// same size. If only the single ping is answered in gsoTries tests, the link disables the offload
// for this peer.
type gsoTest struct {
	tested bool // the socket uses the offload, and can disable it
	singly bool // the offload has been disabled

	size     int       // length of the datagrams under test
	first    uint64    // the train has the sequence numbers from first to single-1
	single   uint64    // sequence number of the single ping; 0 between tests
	inTrain  bool      // a ping of the train was answered
	alone    bool      // the single ping was answered
	failures int       // tests in which only the single ping was answered
	next     time.Time // when the next step is due
}

// answered handles the answer to a ping.
func (b *gsoTest) answered(seq uint64) {
	b.inTrain = b.inTrain || b.first <= seq && seq < b.single
	b.alone = b.alone || seq == b.single
}

// testable reports whether a train can be sent. The current datagram size must have been verified,
// or the loss of a train could be caused by the path MTU.
func (m *machine) testable() bool {
	return m.gso.tested && m.paths.current.socket == 0 && !m.path.search.Running() && m.path.from == overlay.MTUProbed
}

// wantsGSOTest reports whether a test has begun, or the link sends frames that need the offload. A test costs
// 13 kB, so idle links and congested links do without it.
func (m *machine) wantsGSOTest() bool {
	b := &m.gso
	if !m.fast || b.single != 0 || b.singly {
		return true
	}
	return m.demand&sentTrain != 0 && m.live.QueueDelay() < maxProbeRetry
}

// tickGSOTest evaluates the last test, and starts the next test when it is due.
func (m *machine) tickGSOTest(now time.Time) {
	b := &m.gso
	if !m.testable() {
		return
	}
	if b.size != m.path.size && !b.singly {
		*b = gsoTest{tested: true, size: m.path.size, next: now}
	}
	if now.Before(b.next) || !m.wantsGSOTest() {
		return
	}
	if b.single != 0 && b.alone && !b.inTrain {
		b.failures++
	}
	switch underWay := b.single != 0; {
	case b.singly || b.failures == gsoTries:
		b.singly, b.single, b.next = true, 0, now.Add(singlyPause)
		m.do(action{kind: sendSingly})
	case underWay && b.inTrain:
		b.single, b.failures, b.next = 0, 0, now.Add(gsoPause)
	case underWay && !b.alone: // no conclusion
		b.single, b.next = 0, now.Add(slowPing)
	default:
		b.first, b.single = m.seq+1, m.seq+1+trainLen
		b.inTrain, b.alone, b.next = false, false, now.Add(probeWait(m.rtt))
		m.seq = b.single
		m.serve(sentTrain)
		m.do(action{kind: sendTrain, seq: b.first, size: b.size})
		m.do(action{kind: sendPing, seq: b.single, size: b.size})
	}
}
