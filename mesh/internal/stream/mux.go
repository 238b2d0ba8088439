// Package stream builds reliable, ordered, flow-controlled byte streams on top of messages that may be
// lost, duplicated or reordered. The protocol is specified in docs/protocol/streams.md.
//
// A [Mux] holds all streams of one peer. Its owner carries the frames, through Config.Send and
// [Mux.Receive]. Neither direction ever waits for an application, and a stream needs no goroutine.
package stream

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Channel is the gossip channel whose unicasts carry the frames.
const Channel = "overweave-stream"

// The limits apply to each service separately, so that a stuck service does not affect other services.
const (
	// maxPerPeer is how many streams one peer may have opened to a service at a time.
	maxPerPeer = 256
	// maxInbound is how many streams all peers together may have opened to a service.
	maxInbound = 4096
)

// SystemPrefix starts the names of the services that the mesh itself uses.
const SystemPrefix = "\x00"

// Support tells whether a peer understands streams.
type Support byte

// Support is unknown for a peer that runs Weave Net or is behind a Weave Net relay, unless it is a neighbour.
const (
	Unknown Support = iota
	Supported
	Unsupported
)

// PeerInfo describes a peer as the topology shows it.
type PeerInfo struct {
	Member  bool // stays set during a brief loss of the route
	UID     peer.UID
	Support Support
}

// Config connects a Mux to the mesh. The functions must not block or call the Mux.
type Config struct {
	Self peer.Name
	// Send sends a frame to another peer, or drops it. It must not retain the frame.
	Send func(to peer.Name, frame []byte)
	// Lookup describes a peer, which may be Self.
	Lookup func(peer.Name) PeerInfo
	// OldRelay reports whether the route to a peer may include a Weave Net relay, which does not support streams.
	OldRelay func(peer.Name) bool
	// Addr returns the address that streams and listeners report.
	Addr func(p peer.Name, service string) net.Addr
}

// A Mux holds the streams and listeners of one peer. It is safe for concurrent use.
type Mux struct {
	cfg Config

	mu         sync.Mutex
	paths      map[peer.Name]*path
	listeners  map[string]*Listener
	inbound    map[string]int // by service, the streams that were opened by the other end
	dialQueues map[destination]*dialQueue
	stats      Stats
	scratch    []byte   // the frame that is being sent
	looped     [][]byte // frames to Self; not empty while loopBack runs
	looping    sync.WaitGroup
	err        error // not nil once the Mux is closed
}

// New returns a Mux without streams.
func New(c Config) *Mux {
	return &Mux{
		cfg:        c,
		paths:      map[peer.Name]*path{},
		listeners:  map[string]*Listener{},
		inbound:    map[string]int{},
		dialQueues: map[destination]*dialQueue{},
	}
}

// Dial opens a stream to a service, whose name has 1 to MaxService bytes. It fails if the service has
// too many streams; see also DialWait.
func (m *Mux) Dial(ctx context.Context, to peer.Name, service string) (*Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.dial(ctx, to, service)
}

func (m *Mux) dial(ctx context.Context, to peer.Name, service string) (*Conn, error) {
	info := m.cfg.Lookup(to)
	switch {
	case m.err != nil:
		return nil, m.err
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case !info.Member:
		return nil, errNoRoute
	case info.Support == Unsupported:
		return nil, errUnsupported
	}
	c := m.add(to, info.UID, service, 0)
	c.send(kindOpen, 0, []byte(service))
	defer context.AfterFunc(ctx, c.wake)()
	for c.remoteID == 0 {
		if c.err != nil || ctx.Err() != nil {
			c.closed = true
			c.end(ctx.Err())
			return nil, c.err
		}
		c.changed.Wait()
	}
	m.stats.Dialed++
	return c, nil
}

// add creates a stream. remoteID is 0 for an outbound stream.
func (m *Mux) add(to peer.Name, uid peer.UID, service string, remoteID uint64) *Conn {
	p := m.paths[to]
	if p == nil {
		cc := newCongestion(func() bool { return m.cfg.OldRelay(to) })
		p = &path{congestion: cc, peer: to, uid: uid, conns: map[uint64]*Conn{}}
		m.paths[to] = p
	}
	now := time.Now()
	c := &Conn{mux: m, path: p, service: service, inbound: remoteID != 0, remoteID: remoteID, heard: now, waitingSince: now}
	for c.id == 0 || p.conns[c.id] != nil {
		c.id = rand.Uint64() // random, so that the frames of an earlier stream or process never match
	}
	c.in.window, c.out.capacity = bufferSize, bufferSize
	c.changed.L = &m.mu
	c.timerAt = c.due()
	c.timer = time.AfterFunc(c.timerAt.Sub(now), c.onTimer)
	p.conns[c.id] = c
	if c.inbound {
		m.inbound[service]++
	}
	return c
}

func (m *Mux) remove(c *Conn) {
	p := c.path
	if p.conns[c.id] != c {
		return
	}
	delete(p.conns, c.id)
	c.in.window = m.resize(c.in.window, 0)
	if c.inbound {
		if m.inbound[c.service]--; m.inbound[c.service] == 0 {
			delete(m.inbound, c.service)
		}
	}
	if len(p.conns) == 0 {
		delete(m.paths, p.peer)
	}
}

// Receive handles a frame from another peer, and does not retain it. It returns an error if the frame
// is malformed or of an unknown kind.
func (m *Mux) Receive(from peer.Name, msg []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.receive(from, msg)
}

func (m *Mux) receive(from peer.Name, msg []byte) error {
	f, err := parseFrame(msg)
	if err != nil || m.err != nil {
		return err
	}
	var c *Conn
	if p := m.paths[from]; p != nil {
		c, p.answered = p.conns[f.dst], true
	}
	switch {
	case f.kind == kindOpen:
		m.accept(from, &f)
	case c != nil && c.err == nil && (c.remoteID == 0 || c.remoteID == f.src):
		c.receive(&f, time.Now())
	case f.kind != kindReset:
		m.refuse(from, &f, resetUnknown)
	}
	return nil
}

// accept handles a kindOpen frame.
func (m *Mux) accept(from peer.Name, f *frame) {
	p, l, info := m.paths[from], m.listeners[string(f.payload)], m.cfg.Lookup(from)
	fromPeer := 0
	if p != nil {
		for _, c := range p.conns {
			if c.inbound && c.service == string(f.payload) {
				fromPeer++
			}
			if c.inbound && c.remoteID == f.src { // our response was lost or is late
				c.send(kindAck, 0, nil)
				return
			}
		}
	}
	switch {
	case !info.Member: // there is no route back yet; the dialer will repeat the frame
	case l == nil && strings.HasPrefix(string(f.payload), SystemPrefix):
		// Peers ask in this way whether a channel has been joined, so it is not counted as a fault.
		m.refuse(from, f, resetNoListener)
	case l == nil:
		m.stats.Refused++
		m.refuse(from, f, resetNoListener)
	case m.inbound[l.service] >= maxInbound || fromPeer >= maxPerPeer:
		m.stats.Refused++
		m.refuse(from, f, resetBusy)
	default:
		c := m.add(from, info.UID, l.service, f.src)
		m.stats.Accepted++
		c.out.limit = f.limit
		c.send(kindAck, 0, nil)
		l.backlog = append(l.backlog, c)
		l.changed.Signal()
	}
}

func (m *Mux) refuse(to peer.Name, f *frame, code resetCode) {
	m.send(to, &frame{kind: kindReset, dst: f.src, src: f.dst, payload: []byte{byte(code)}})
}

func (m *Mux) send(to peer.Name, f *frame) {
	switch {
	case m.err != nil:
	case to != m.cfg.Self:
		m.scratch = f.appendTo(m.scratch[:0])
		m.cfg.Send(to, m.scratch)
	default:
		if m.looped = append(m.looped, f.appendTo(nil)); len(m.looped) == 1 {
			m.looping.Go(m.loopBack)
		}
	}
}

// loopBack delivers the frames of streams from this peer to itself. It needs its own goroutine because
// the state machine is not reentrant.
func (m *Mux) loopBack() {
	for more := true; more; {
		m.mu.Lock()
		_ = m.receive(m.cfg.Self, m.looped[0]) // our own frames are valid
		m.looped[0], m.looped = nil, m.looped[1:]
		more = len(m.looped) > 0
		m.mu.Unlock()
	}
}

// PeersChanged must be called when the results of Config.Lookup may have changed. It ends the streams
// to peers that have left or restarted.
func (m *Mux) PeersChanged() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, p := range m.paths {
		info := m.cfg.Lookup(name)
		if info.Member && info.UID == p.uid {
			continue
		}
		p.uid, p.answered = info.UID, false
		for _, c := range p.conns {
			if !info.Member {
				c.end(errRouteLost)
			} else if c.err == nil && c.remoteID != 0 {
				// The stream may already belong to the new process, because frames can overtake
				// topology updates. If it does not, the new process responds with a reset.
				c.send(kindProbe, 0, nil)
			}
		}
	}
}

// Flush waits until the existing streams have no unacknowledged data, or until ctx is done. It returns
// an error if the data of any stream has not been acknowledged.
func (m *Mux) Flush(ctx context.Context) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var conns []*Conn
	for _, p := range m.paths {
		conns = slices.AppendSeq(conns, maps.Values(p.conns))
	}
	conns = slices.DeleteFunc(conns, func(c *Conn) bool { return c.err != nil })

	// The router is about to stop, and the other ends may be flushing too.
	for _, c := range conns {
		if c.unacked > 0 {
			c.send(kindAck, 0, nil)
		}
	}

	for _, c := range conns {
		stop := context.AfterFunc(ctx, c.wake)
		for len(c.out.segments) > 0 && ctx.Err() == nil { // a stream that ends discards its segments
			c.changed.Wait()
		}
		stop()
		if c.out.size > 0 || c.dropped {
			err = fmt.Errorf("unacknowledged stream data for peer %s: %w", c.path.peer, cmp.Or(c.err, ctx.Err()))
		}
	}
	return err
}

// Stats is a snapshot of a Mux. It has the fields of mesh.StreamStatus, which describes them.
type Stats struct {
	Open, Backlog, ReservedBytes            int
	Dialed, Accepted, Refused, Failed       uint64
	SentBytes, ReceivedBytes, Retransmitted uint64
}

// Stats returns a snapshot.
func (m *Mux) Stats() Stats {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.stats
	for _, p := range m.paths {
		s.Open += len(p.conns)
	}
	for _, l := range m.listeners {
		s.Backlog += len(l.backlog)
	}
	return s
}

// Close ends all streams and listeners with the given error.
func (m *Mux) Close(err error) {
	defer m.looping.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	err = errClosedBy(err)
	m.err = err
	for _, l := range m.listeners {
		l.shut(err)
	}
	for _, q := range m.dialQueues {
		for _, d := range q.dials {
			d.fail(err)
		}
	}
	for _, p := range m.paths {
		for _, c := range p.conns {
			c.end(err)
		}
	}
}
