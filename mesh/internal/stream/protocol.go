package stream

import (
	"strings"
	"time"
)

const (
	// openInterval is how often an unanswered kindOpen is repeated. A peer ignores the frame until it
	// has a route back, which is common just after the dialer has joined.
	openInterval = 200 * time.Millisecond
	// openTimeout is how long a peer that is not known to support streams has to respond. Weave Net peers
	// drop the frames silently, so a timeout is the only way to recognize them behind a relay.
	openTimeout = 3 * time.Second
	// keepalive is the silence after which a stream is probed, in case a kindReset was lost.
	keepalive = 10 * time.Second
	// silenceTimeout is the silence after which a stream fails although there is a route.
	silenceTimeout = 30 * time.Second
	// systemSilenceTimeout replaces silenceTimeout for system services. Their streams carry unicasts, which
	// must survive every pause that the connections along the route survive.
	systemSilenceTimeout = 2 * time.Minute
)

// The methods in this file are the state machine of a stream. Their callers hold Mux.mu.

// send sends a frame with the current acknowledgement fields.
func (c *Conn) send(k kind, seq uint64, payload []byte) {
	c.advertised, c.unacked = c.in.limit(), 0
	c.mux.send(c.path.peer, &frame{
		kind: k, dst: c.remoteID, src: c.id, seq: seq, ack: c.in.next, sack: c.in.sack(), limit: c.advertised, payload: payload,
	})
}

// sendSegment sends one segment, and reports false if there was no segment to send.
func (c *Conn) sendSegment(now time.Time) bool {
	idle := c.out.sent == 0
	seq, s := c.out.next(&c.path.congestion, now)
	if s == nil {
		return false
	}
	if idle {
		c.waitingSince, c.timeouts = now, 0 // earlier probes must not delay a retransmission
	}
	if idle && c.quiet && !s.resent {
		c.heard = now // the silence so far says nothing about the other end
	}
	if len(s.data) == 0 {
		c.send(kindFin, seq, nil)
	} else {
		c.send(kindData, seq, s.data)
	}
	if s.resent {
		c.mux.stats.Retransmitted++
	} else {
		c.mux.stats.SentBytes += uint64(len(s.data))
		c.requestWindow(len(s.data), now)
	}
	return true
}

// receive handles a frame that is addressed to this stream.
func (c *Conn) receive(f *frame, now time.Time) {
	if f.kind == kindReset {
		c.end(resetCode(f.payload[0]).err())
		return
	}
	c.remoteID, c.heard = f.src, now
	progress, err := c.out.acknowledge(f, &c.path.congestion, now)
	inOrder := f.seq == c.in.next && len(c.in.early) == 0
	if err == nil && (f.kind == kindData || f.kind == kindFin) {
		before := c.in.size
		err = c.in.add(f.seq, f.payload)
		c.mux.stats.ReceivedBytes += uint64(c.in.size - before)
	}
	if err != nil {
		c.abort(resetAborted, err)
		return
	}
	if progress {
		c.waitingSince, c.timeouts = now, 0
	}
	if c.closed {
		c.in.skip()
	}
	switch {
	case f.kind == kindProbe:
		c.grantWindow(f.seq)
		c.send(kindAck, 0, nil)
	case f.kind == kindIdle:
		if f.seq == c.in.next { // otherwise later data has overtaken the frame
			c.reclaimWindow()
		}
		c.send(kindAck, 0, nil)
	case f.kind != kindAck && !c.delayAck(f, inOrder, now):
		c.send(kindAck, f.seq, nil)
	}
	c.fitSendBuffer()
	c.releaseWindow(f.limit, now)
	c.changed.Broadcast()
	switch {
	case c.out.done() && c.in.finished:
		c.end(errFinished)
	case c.out.done() && c.closed:
		c.abort(resetClosed, errFinished) // stops a writer whose data nobody will read
	default:
		c.path.schedule(c, now)
	}
}

// due returns when the stream next has to acknowledge, retransmit or probe.
func (c *Conn) due() time.Time {
	retry := c.waitingSince.Add(c.path.rto(c.timeouts))
	switch idle := c.heard.Add(keepalive); {
	case c.unacked > 0:
		return c.ackBy
	case c.remoteID == 0:
		return c.waitingSince.Add(openInterval)
	case c.out.sent > 0 || c.out.blocked():
		return retry
	case c.quiet && len(c.out.segments) == 0:
		return idle.AddDate(100, 0, 0)
	case retry.After(idle):
		return retry
	default:
		return idle
	}
}

// armTimer makes sure that onTimer runs when the stream is due. Most frames only postpone that time,
// in which case the timer is left to fire early.
func (c *Conn) armTimer(now time.Time) {
	if due := c.due(); c.err == nil && (c.timerAt.IsZero() || due.Before(c.timerAt)) {
		c.timerAt = due
		c.timer.Reset(due.Sub(now))
	}
}

func (c *Conn) onTimer() {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	now := time.Now()
	c.timerAt = time.Time{}
	if c.err == nil && c.unacked > 0 {
		c.send(kindAck, 0, nil)
	}
	if c.err == nil && !now.Before(c.due()) {
		c.retry(now)
	}
	c.armTimer(now)
}

// retry repeats whatever the other end has not responded to, or gives up.
func (c *Conn) retry(now time.Time) {
	c.waitingSince = now
	timeout := silenceTimeout
	if strings.HasPrefix(c.service, SystemPrefix) {
		timeout = systemSilenceTimeout
	}
	switch silence := now.Sub(c.heard); {
	case silence >= timeout:
		c.abort(resetAborted, errSilence(timeout))
	case c.remoteID == 0 && silence >= openTimeout && !c.path.answered && c.mux.cfg.Lookup(c.path.peer).Support != Supported:
		c.end(errUnanswered)
	case c.remoteID == 0:
		c.send(kindOpen, 0, []byte(c.service))
	default:
		// The probe's response tells which segments arrived after all, and repeats a lost window update.
		c.timeouts++
		c.send(kindProbe, 0, nil)
		c.out.markLost(c.out.transmissions, &c.path.congestion, now)
		c.path.schedule(c, now)
	}
}

// abort ends the stream and tells the other end.
func (c *Conn) abort(code resetCode, err error) {
	if c.err == nil && c.remoteID != 0 {
		c.send(kindReset, 0, []byte{byte(code)})
	}
	c.end(err)
}

// end stops all protocol activity. Data that has arrived in order can still be read. The stream counts
// towards the limits until the application has closed it too, because until then it holds memory.
func (c *Conn) end(err error) {
	if c.err == nil {
		c.err, c.dropped = err, c.out.size > 0
		// An orderly Close also resets the other end, so only missing data makes a failure.
		if err != errFinished && c.remoteID != 0 && (c.dropped || !c.in.finished && !c.closed) {
			c.mux.stats.Failed++
		}
		c.timer.Stop()
		c.out.discard(&c.path.congestion)
		c.out.capacity = c.mux.resize(c.out.capacity, 0)
		c.reclaimWindow()
		c.path.schedule(c, time.Now()) // other streams can use the freed window
		c.changed.Broadcast()
	}
	if c.closed {
		c.mux.remove(c)
	}
}
