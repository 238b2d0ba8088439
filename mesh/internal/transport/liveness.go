package transport

import (
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/internal/wire"
)

// activity records when a connection was last used. Times count from Conn.Started.
type activity struct {
	heard    atomic.Int64 // when data last arrived
	pinged   atomic.Bool  // a ping was sent after that
	wrote    atomic.Bool  // a message that matters was written since the last heartbeat was due
	partial  atomic.Bool  // part of a message has arrived
	handling atomic.Bool  // the reader is delivering a message
}

// Heard returns when data last arrived. While the reader is busy with a message, more data may be
// waiting in the socket, so the neighbour counts as heard now.
func (c *Conn) Heard() time.Time {
	if c.activity.handling.Load() {
		return time.Now()
	}
	return c.Started.Add(time.Duration(c.activity.heard.Load()))
}

func (c *Conn) noteHeard() {
	c.activity.heard.Store(int64(time.Since(c.Started)))
	c.activity.pinged.Store(false)
}

// noteWritten records an outgoing message. The loss of a periodic message does no harm, so it is no
// reason to test the connection.
func (c *Conn) noteWritten(msg []byte) {
	if len(msg) >= 2 && msg[0] == wire.TagDelta {
		switch msg[1] {
		case wire.DeltaPing, wire.DeltaPong, wire.DeltaAlive, wire.DeltaDigest:
			return
		}
	}
	c.activity.wrote.Store(true)
}

// skipHeartbeat reports whether the heartbeat that is due can be left out, and if so extends the
// read deadline. Each end keeps its own deadline alive with pings, so the ends need not agree.
func (c *Conn) skipHeartbeat() bool {
	if c.IdleHeartbeats == nil {
		return false
	}
	a, t := &c.activity, c.t.Timeouts
	wrote, idle, limit := a.wrote.Swap(false), time.Since(c.Heard()), time.Duration(c.IdleHeartbeats())*t.Heartbeat
	if !c.Outbound && limit > 0 {
		limit += t.Heartbeat // one ping serves both ends
	}
	if c.Sample().Pending() { // a full queue may have dropped the ping or its response, and a fence would stay
		return false
	}
	if a.pinged.Load() || a.partial.Load() || wrote && idle >= t.Heartbeat || idle >= limit {
		return false
	}
	return c.conn.SetReadDeadline(time.Now().Add(t.Read)) == nil
}

func (c *Conn) startHeartbeats() {
	c.beating.Add(1)
	c.heartbeat = time.AfterFunc(c.t.Timeouts.Read, c.beat)
	c.heartbeat.Reset(c.t.Timeouts.Heartbeat) // only after the assignment, because beat reads the field
	if c.Delta {
		c.SendHeartbeat() // measures the first round-trip time
		if delay := c.Sample().Congestion(time.Now()); delay > 0 {
			c.Measured(delay)
		}
	}
}

// beat sends a heartbeat and schedules the next. When the connection closes, c.beating.Done must be
// called exactly once: by beat if it does not leave the timer running, or else by the goroutine
// that stops the timer.
func (c *Conn) beat() {
	if c.ctx.Err() != nil {
		c.beating.Done()
		return
	}
	if !c.skipHeartbeat() {
		c.SendHeartbeat()
	}
	c.heartbeat.Reset(c.t.Timeouts.Heartbeat)
	if c.ctx.Err() != nil && c.heartbeat.Stop() {
		c.beating.Done()
	}
}

// SendHeartbeat queues a heartbeat, or a ping if the neighbour supports pings.
func (c *Conn) SendHeartbeat() {
	msg := []byte{wire.TagHeartbeat}
	if c.Delta {
		c.activity.pinged.Store(true)
		msg = c.probe.ping(time.Now())
	}
	_ = c.Out.Send(msg) // if the queue is full, the queued messages prove that we are alive
}

// handleLiveness consumes heartbeats, pings and pongs. It reports false for any other message.
func (c *Conn) handleLiveness(msg []byte) bool {
	if !c.Delta || len(msg) < 2 || msg[0] != wire.TagDelta {
		return msg[0] == wire.TagHeartbeat
	}
	switch body := msg[2:]; msg[1] {
	case wire.DeltaPing:
		if len(body) <= wire.MaxPing {
			_ = c.Out.Send(append([]byte{wire.TagDelta, wire.DeltaPong}, body...))
		}
	case wire.DeltaPong:
		if c.probe.pong(body, time.Now()) {
			c.SendHeartbeat()
		}
		c.liftFence()
		c.Measured(c.Sample().Congestion(time.Now()))
	default:
		return false
	}
	return true
}
