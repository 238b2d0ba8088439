package odptest

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"
)

// This file follows a TCP connection through the states that Linux's conntrack gives it. Unusual
// segments are errors, because kernel versions disagree about many of them.

type tcpState uint8

const (
	tcpNone tcpState = iota
	tcpSynSent
	tcpSynReceived
	tcpEstablished
	tcpFinWait   // after the first FIN
	tcpCloseWait // after the first FIN and an ACK
	tcpLastAck   // after the second FIN
	tcpTimeWait
	tcpReset
)

// tcpTimeouts holds Linux's default timeout for each state.
var tcpTimeouts = map[tcpState]time.Duration{
	tcpSynSent:     2 * time.Minute,
	tcpSynReceived: time.Minute,
	tcpEstablished: 5 * 24 * time.Hour,
	tcpFinWait:     2 * time.Minute,
	tcpCloseWait:   time.Minute,
	tcpLastAck:     30 * time.Second,
	tcpTimeWait:    2 * time.Minute,
	tcpReset:       10 * time.Second,
}

const (
	// tcpStalledTimeout replaces the timeout of an established connection that makes no progress.
	tcpStalledTimeout = 5 * time.Minute

	maxRepeats = 3     // a connection is stalled once a segment has been repeated this often
	maxAckLag  = 66000 // Linux always accepts an acknowledgement that is this many bytes behind
)

const (
	flagFIN = 1 << iota
	flagSYN
	flagRST
	_ // PSH is irrelevant to conntrack
	flagACK
	flagURG
)

type segmentKind uint8

const (
	kindInvalid segmentKind = iota
	kindSYN
	kindSYNACK
	kindACK
	kindFIN
	kindRST
)

// segmentKinds lists the valid combinations of flags.
var segmentKinds = map[uint8]segmentKind{
	flagSYN:                     kindSYN,
	flagSYN | flagURG:           kindSYN,
	flagSYN | flagACK:           kindSYNACK,
	flagACK:                     kindACK,
	flagACK | flagURG:           kindACK,
	flagFIN | flagACK:           kindFIN,
	flagFIN | flagACK | flagURG: kindFIN,
	flagRST:                     kindRST,
	flagRST | flagACK:           kindRST,
}

// A sequence is a TCP sequence number, which wraps around.
type sequence uint32

func (s sequence) after(other sequence) bool { return int32(s-other) > 0 }

func later(a, b sequence) sequence {
	if a.after(b) {
		return a
	}
	return b
}

type segment struct {
	kind     segmentKind
	reply    bool // it travels in the reply direction
	seq, end sequence
	ack      sequence
	hasAck   bool
	hasSACK  bool
	window   uint16
}

func tcpDataOffset(b []byte) int { return int(b[12]>>4) * 4 }

// parseSegment parses a TCP segment whose data offset is valid.
func parseSegment(b []byte, reply bool) segment {
	flags := b[13] & (flagFIN | flagSYN | flagRST | flagACK | flagURG)
	s := segment{
		kind:    segmentKinds[flags],
		reply:   reply,
		seq:     sequence(binary.BigEndian.Uint32(b[4:])),
		ack:     sequence(binary.BigEndian.Uint32(b[8:])),
		hasAck:  flags&flagACK != 0,
		hasSACK: containsSACK(b[tcpHeaderLen:tcpDataOffset(b)]),
		window:  be16(b[14:]),
	}

	s.end = s.seq + sequence(len(b)-tcpDataOffset(b))
	if flags&(flagSYN|flagFIN) != 0 {
		s.end++
	}
	return s
}

// containsSACK reports whether TCP options include a selective acknowledgement.
func containsSACK(options []byte) bool {
	const endOfList, noOperation, sack = 0, 1, 5
	for len(options) >= 2 && options[0] != endOfList {
		switch options[0] {
		case sack:
			return true
		case noOperation:
			options = options[1:]
		default:
			length := max(int(options[1]), 2)
			options = options[min(length, len(options)):]
		}
	}
	return false
}

// A tcpEndpoint describes the segments that one end of a connection has sent. It ignores window
// scaling, so its limits are never wider than Linux's limits.
type tcpEndpoint struct {
	seen      bool
	end       sequence // of the data that it has sent
	limit     sequence // the highest sequence number that its peer has invited
	maxWindow sequence // the largest window that it has advertised
	unacked   bool     // its peer has not acknowledged all data

	ack    sequence // its highest acknowledgement, if hasAck is set
	hasAck bool
}

// newEndpoint returns an endpoint whose first segment is s.
func newEndpoint(s segment) tcpEndpoint {
	return tcpEndpoint{seen: true, end: s.end, limit: s.end, maxWindow: max(sequence(s.window), 1)}
}

type tcpConnection struct {
	state          tcpState
	client, server tcpEndpoint
	sawFIN         bool
	pickedUp       bool // tracking began after the handshake

	last segment // the latest valid segment

	// Linux detects a stalled connection from these fields.
	reference segment // the latest segment that was a plain ACK or was ignored
	repeats   int
}

// A verdict says how a segment affects the table.
type verdict uint8

const (
	segmentValid   verdict = iota
	segmentInvalid         // the segment does not belong to the connection
	segmentAborts          // the segment belongs to the connection, and removes it
	segmentReopens         // the segment starts a new connection in place of a closed connection
)

func (c *tcpConnection) closed() bool { return c.state == tcpTimeWait || c.state == tcpReset }

// endpoints returns the endpoints that send and receive a segment.
func (c *tcpConnection) endpoints(s segment) (sender, receiver *tcpEndpoint) {
	if s.reply {
		return &c.server, &c.client
	}
	return &c.client, &c.server
}

// receiveSegment updates the state and the timeout of a TCP connection.
func (c *connection) receiveSegment(s segment) (verdict, error) {
	tcp := &c.tcp
	if err := tcp.checkSupported(s); err != nil {
		return 0, err
	}
	if tcp.reopenedBy(s) {
		return segmentReopens, nil
	}
	if tcp.ignores(s) {
		tcp.last = s
		tcp.reference = segment{reply: s.reply, seq: s.seq, end: s.end, ack: tcp.reference.ack, window: s.window}
		return segmentValid, nil
	}

	next, ok := tcp.next(s)
	if !ok {
		return segmentInvalid, nil
	}
	if err := tcp.advance(s); err != nil {
		return 0, err
	}

	// Repeating a SYN does not keep an unanswered connection alive.
	repeatedSYN := tcp.state == tcpSynSent && next == tcpSynSent
	tcp.state = next
	tcp.last = s
	tcp.sawFIN = tcp.sawFIN || next == tcpFinWait

	switch {
	case s.kind == kindRST && !c.replied:
		return segmentAborts, nil
	case next == tcpEstablished && (tcp.stalled() || !c.replied):
		c.refresh(tcpStalledTimeout)
	case !repeatedSYN:
		c.refresh(tcpTimeouts[next])
	}
	return segmentValid, nil
}

// checkSupported returns an error for the segments of a simultaneous open, and for the answers to a SYN
// that arrived in the middle of a connection.
func (c *tcpConnection) checkSupported(s segment) error {
	serverSYN := s.kind == kindSYN && s.reply && c.state == tcpSynSent
	clientSYNACK := s.kind == kindSYNACK && !s.reply && c.state == tcpSynReceived
	if serverSYN || clientSYNACK {
		return unsupported("a simultaneous open of TCP")
	}

	answersLateSYN := s.reply && c.last.kind == kindSYN && c.state != tcpSynSent
	challengeACK := s.kind == kindACK && c.state == tcpLastAck
	if answersLateSYN && (s.kind == kindSYNACK || challengeACK) {
		return unsupported("the answer to a SYN within an existing TCP connection")
	}
	return nil
}

// reopenedBy reports whether a segment starts a new connection on the ports of a closed connection.
func (c *tcpConnection) reopenedBy(s segment) bool {
	if s.kind != kindSYN || !c.closed() {
		return false
	}
	if s.reply {
		return c.state == tcpTimeWait
	}

	clientAborted := c.last.kind == kindRST && !c.last.reply
	return c.sawFIN || clientAborted
}

// ignores reports whether a segment passes as part of the connection without affecting its state. Such
// a segment may be a late retransmission, so Linux lets the receiver judge it.
func (c *tcpConnection) ignores(s segment) bool {
	switch s.kind {
	case kindSYN:
		return !s.reply && c.state > tcpSynSent
	case kindSYNACK:
		return s.reply && c.state > tcpSynSent
	case kindACK:
		return s.reply && c.state == tcpSynSent
	}
	return false
}

// next returns the state after a segment, and reports whether the segment is valid in the current state.
func (c *tcpConnection) next(s segment) (next tcpState, ok bool) {
	in := func(states ...tcpState) bool { return slices.Contains(states, c.state) }

	switch {
	case s.kind == kindSYN:
		return tcpSynSent, !s.reply
	case s.kind == kindSYNACK:
		return tcpSynReceived, s.reply
	case s.kind == kindRST:
		return tcpReset, c.state != tcpNone
	case s.kind == kindACK && in(tcpNone):
		return tcpEstablished, true // Linux picks up connections whose handshake it has missed
	case s.kind == kindInvalid, in(tcpNone, tcpSynSent):
		return 0, false

	case s.kind == kindFIN && in(tcpSynReceived, tcpEstablished):
		return tcpFinWait, true
	case s.kind == kindFIN && in(tcpFinWait, tcpCloseWait):
		return tcpLastAck, true

	case s.kind == kindACK && in(tcpSynReceived) && !s.reply:
		return tcpEstablished, true
	case s.kind == kindACK && in(tcpFinWait):
		return tcpCloseWait, true
	case s.kind == kindACK && in(tcpLastAck):
		return tcpTimeWait, true
	}
	return c.state, true
}

// advance records the sequence numbers of a segment. It returns an error unless every kernel would find
// the segment within the window.
func (c *tcpConnection) advance(s segment) error {
	if s.hasSACK {
		return unsupported("a selective acknowledgement of TCP")
	}
	if c.state == tcpReset && !c.server.seen {
		return errWindow(s) // Linux may or may not have learned the server's numbers from the reset
	}
	if c.state == tcpNone {
		c.pickedUp = s.kind == kindACK
	}

	stored, receiver := c.endpoints(s)
	sender := *stored // a copy, so that an error leaves the connection unchanged
	if !sender.seen || (s.kind == kindSYN && s.end.after(sender.end)) {
		sender = newEndpoint(s)
		if s.kind == kindACK {
			sender.limit += sender.maxWindow
		}
	}

	// A segment without an acknowledgement counts as acknowledging everything.
	ack := s.ack
	if !s.hasAck || (s.kind == kindRST && ack == 0) {
		ack = receiver.end
	}

	inRange := !s.seq.after(sender.limit) && !ack.after(receiver.end) && !(receiver.end - maxAckLag).after(ack)
	stale := receiver.seen && (sender.end - receiver.maxWindow).after(s.end)
	switch {
	case s.kind == kindRST && !c.expectsReset(s):
		return errWindow(s)
	case !inRange && c.pickedUp && !receiver.seen:
		*stored = sender
		return nil // the numbers cannot be checked before the server has sent anything
	case !inRange || stale:
		return errWindow(s)
	}

	if s.hasAck && (!sender.hasAck || ack.after(sender.ack)) {
		sender.ack, sender.hasAck = ack, true
	}
	if s.kind == kindRST {
		stored.ack, stored.hasAck = sender.ack, sender.hasAck
		return nil // Linux often disregards the other numbers of a reset
	}

	sender.maxWindow = max(sender.maxWindow, sequence(s.window))
	if s.end.after(sender.end) {
		sender.end = s.end
		sender.unacked = true
	}
	*stored = sender

	receiver.limit = later(receiver.limit, ack+max(sequence(s.window), 1))
	if ack == receiver.end {
		receiver.unacked = false
	}

	c.countRepeats(s)
	return nil
}

func errWindow(s segment) error {
	return fmt.Errorf("%w; seq %d and ack %d must continue the connection, and all TCP frames need a large enough Window, such as 65535",
		unsupported("TCP window tracking"), s.seq, s.ack)
}

// expectsReset reports whether a reset has a sequence number that closes the connection (RFC 5961).
func (c *tcpConnection) expectsReset(s segment) bool {
	sender, receiver := c.endpoints(s)
	if !receiver.hasAck || s.seq == receiver.ack {
		return true
	}

	// A reset may also directly follow data that is still on its way.
	followsData := c.last.kind == kindACK && c.last.reply == s.reply && c.last.end == s.seq
	return s.seq == sender.end && (followsData || c.state != tcpEstablished)
}

func (c *tcpConnection) countRepeats(s segment) {
	if s.kind != kindACK {
		return
	}

	current := segment{reply: s.reply, seq: s.seq, end: s.end, ack: s.ack, window: s.window}
	if current == c.reference {
		c.repeats++
		return
	}
	c.reference = current
	c.repeats = 0
}

// stalled reports whether an endpoint is waiting for an acknowledgement or for the window to open.
func (c *tcpConnection) stalled() bool {
	return c.client.unacked || c.server.unacked || c.repeats >= maxRepeats || c.reference.window == 0
}
