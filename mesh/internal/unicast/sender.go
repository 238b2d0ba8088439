// Package unicast adds flow control to the unicasts of a gossip channel.
//
// Weave Net's unicast message has no acknowledgement, so a sender can overrun a relay or the receiver.
// A [Sender] uses that message only for light traffic and for Weave Net peers. It moves sustained traffic
// to a stream, which a [Receiver] reads no faster than the channel's receiver handles the messages.
package unicast

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// plainMessages and plainBytes limit the traffic to a peer before a stream is opened. They are small,
	// so that a receiver's queue holds the plain messages of a thousand senders.
	plainMessages = 16
	plainBytes    = 32 << 10

	// dialPatience is how long messages are held for a peer that is not known to support streams. It is
	// below the timeouts of typical requests, which must keep working with Weave Net peers.
	dialPatience = time.Second
	// redialInterval is how often such a peer is tried again. It may only have been overloaded.
	redialInterval = 10 * time.Second
	// stallTimeout limits the wait for a receiver. Without a limit, two receivers that send to each other
	// from their callbacks could deadlock.
	stallTimeout = 30 * time.Second
	// idleTimeout is how long a flow is kept after the last call of Send, which may block meanwhile.
	idleTimeout = 2 * stallTimeout
)

var errStalled = fmt.Errorf("the receiver has accepted nothing for %v", stallTimeout)

// service returns the name of a channel's stream service. Applications cannot use such names.
func service(channel string) string { return stream.SystemPrefix + channel }

// Config describes the channel of a Sender.
type Config struct {
	Channel string
	Mux     *stream.Mux
	Lookup  func(peer.Name) stream.PeerInfo
	// Plain sends a message without flow control.
	Plain func(ctx context.Context, to peer.Name, msg []byte) error
}

// A Sender sends the unicasts of one channel. It is safe for concurrent use.
type Sender struct {
	cfg     Config
	dialing sync.WaitGroup

	mu     sync.Mutex
	flows  map[peer.Name]*flow
	closed bool
}

// A flow is the recent traffic to one process. Sender.mu guards its fields.
type flow struct {
	uid             peer.UID
	messages, bytes int // sent so far, counted until the first dial
	used            time.Time
	idle            *time.Timer
	dial            *dial // the latest attempt to open a stream, or nil
}

// NewSender returns a Sender, which must be closed after use.
func NewSender(c Config) *Sender { return &Sender{cfg: c, flows: map[peer.Name]*flow{}} }

// Send sends a copy of msg. It blocks while the receiver is too far behind. If it returns an error, the
// message was not sent.
func (s *Sender) Send(ctx context.Context, to peer.Name, msg []byte) error {
	d := s.choose(to, len(msg))
	if d == nil {
		return s.cfg.Plain(ctx, to, msg)
	}
	if d.hold(msg) {
		return nil
	}
	patience := stallTimeout
	if d.stalled.Load() {
		patience = 0
	}
	limited, cancel := context.WithTimeoutCause(ctx, patience, errStalled)
	defer cancel()
	conn, err := d.await(limited)
	if conn != nil {
		err = write(limited, conn, msg)
	}
	switch {
	case err == nil:
		d.stalled.Store(false)
		if conn == nil {
			return s.cfg.Plain(ctx, to, msg)
		}
		return nil
	case errors.Is(err, gossip.ErrUnreachable):
		return err
	case errors.Is(err, errStalled):
		d.stalled.Store(true)
		return fmt.Errorf("%w: %w", reason.ErrQueueFull, err)
	case ctx.Err() != nil:
		return fmt.Errorf("%w: %w", reason.ErrQueueFull, ctx.Err())
	default:
		return fmt.Errorf("%w: %w", gossip.ErrUnreachable, err)
	}
}

func write(ctx context.Context, conn *stream.Conn, msg []byte) error {
	return conn.WriteAtomic(ctx, binary.BigEndian.AppendUint32(nil, uint32(len(msg))), msg)
}

// choose accounts for a message. It returns the dial whose stream should carry the message, or nil if
// the traffic is still light or the peer is known not to support streams.
func (s *Sender) choose(to peer.Name, size int) *dial {
	info := s.cfg.Lookup(to)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || info.Support == stream.Unsupported {
		return nil
	}
	f := s.flows[to]
	if f != nil && f.uid != info.UID {
		s.remove(to)
	}
	if f = s.flows[to]; f == nil {
		f = &flow{uid: info.UID}
		f.idle = time.AfterFunc(idleTimeout, func() { s.expire(to, f) })
		s.flows[to] = f
	}
	f.used = time.Now()
	patience := dialPatience
	if info.Support == stream.Supported {
		patience = math.MaxInt64
	}
	switch d := f.dial; {
	case d == nil:
		if f.messages, f.bytes = f.messages+1, f.bytes+size; f.messages > plainMessages || f.bytes > plainBytes {
			f.dial = s.startDial(to, patience)
		}
	case !chans.IsClosed(d.done) || !chans.IsClosed(d.released):
	case d.declined():
		if f.used.Sub(d.started) >= redialInterval {
			f.dial = s.startDial(to, 0)
		}
	case d.err != nil || d.conn.Err() != nil:
		d.cancel()
		f.dial = s.startDial(to, patience)
	}
	return f.dial
}

// expire removes a flow if it is idle.
func (s *Sender) expire(to peer.Name, f *flow) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.flows[to] != f {
		return
	}
	if left := idleTimeout - time.Since(f.used); left > 0 {
		f.idle.Reset(left)
		return
	}
	s.remove(to)
}

func (s *Sender) remove(to peer.Name) {
	f := s.flows[to]
	delete(s.flows, to)
	f.idle.Stop()
	if f.dial != nil {
		f.dial.cancel()
	}
}

// Flush waits until the messages that are held for a dial have been passed to a stream or to Config.Plain,
// or until ctx is done.
func (s *Sender) Flush(ctx context.Context) {
	var dials []*dial
	s.mu.Lock()
	for _, f := range s.flows {
		if f.dial != nil {
			dials = append(dials, f.dial)
		}
	}
	s.mu.Unlock()
	for _, d := range dials {
		_, _ = d.await(ctx)
	}
}

// Close closes all streams. Later messages go to Config.Plain.
func (s *Sender) Close() {
	s.mu.Lock()
	s.closed = true
	for to := range s.flows {
		s.remove(to)
	}
	s.mu.Unlock()
	s.dialing.Wait()
}

// Discard is like Close, but drops the messages that have not been acknowledged.
func (s *Sender) Discard() {
	s.Close()
	s.cfg.Mux.Discard(service(s.cfg.Channel))
}
