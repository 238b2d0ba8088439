// Package session runs the sessions of a switch. A session is a link between two peers whose frames need
// a relay. It encrypts the frames from end to end and looks for a direct path. This package opens and ends
// sessions, and enters their links into the path tables. docs/protocol/sessions.md specifies the protocol.
package session

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/handshake"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// EnvelopeHeader is the Ethernet header of all envelopes. To a relay they are ordinary unicast frames, so
// it may run any version.
const EnvelopeHeader = ether.EnvelopeHeader

// Config connects a Manager to its switch.
type Config struct {
	// These fields are documented at vswitch.SessionConfig.
	Dial             func(ctx context.Context, to peer.Name) (net.Conn, error)
	Accept           func() (c net.Conn, from peer.Name, err error)
	DisableKeepalive func(net.Conn)
	Responsive       func(peer.Name) bool
	Encrypted        func() bool
	AllowDirect      bool

	Overlays []string // that support sessions, in order of preference
	Tables   *table.Set
	Log      *slog.Logger

	// TunnelPort is the port of the mesh if the switch has the TunnelOverlay, and otherwise 0.
	TunnelPort uint16

	// Prepare creates a link. Unless it is a tunnel, it is an overlay.SessionLink.
	Prepare func(Params) (*table.Link, error)
	// Send sends frames that have waited for a handshake.
	Send func([]overlay.Frame)
	// Evicted reports whether the operator has removed a peer.
	Evicted func(peer.Name) bool
	// Ended is called when the session with a peer has ended.
	Ended func(peer.Name)
}

// Params describes a link to Config.Prepare.
type Params struct {
	handshake.Result
	Peer                  peer.Name
	Outbound, AllowDirect bool
	OnDemand              bool           // both ends know that the mesh is sparse
	Local                 netip.AddrPort // of a tunnel; its other end is Remote.Tunnel
	IdleInterval          func(busy bool) time.Duration
	SendControl           func(tag byte, payload []byte) error
	Report                func(overlay.Event)
	Received              func()      // must be called when frames arrive
	CanRelay              func() bool // reports whether envelopes may be sent
}

// A Manager holds the sessions of a switch. It is safe for concurrent use.
type Manager struct {
	cfg      Config
	ctx      context.Context
	sessions cowmap.Map[peer.Name, *session]
	// retired holds the previous link of each session for a moment, for the frames that are in flight.
	retired cowmap.Map[peer.Name, *table.Link]

	mu      sync.Mutex // orders additions and removals
	dials   ratelimit.Limiter
	running sync.WaitGroup
}

// New returns a Manager whose sessions end when ctx is done.
func New(ctx context.Context, c Config) *Manager {
	// A host that addresses all peers at once must not stall the mesh with handshakes. Its frames are
	// relayed until their turn comes.
	return &Manager{cfg: c, ctx: ctx, dials: ratelimit.Limiter{Interval: 20 * time.Millisecond, Burst: 128}}
}

// Run accepts the sessions of other peers. It returns when the context is done and all sessions are closed.
func (m *Manager) Run() {
	for {
		conn, from, err := m.cfg.Accept()
		if err != nil {
			break
		}
		m.accept(conn, from)
	}
	<-m.ctx.Done()
	m.mu.Lock() // waits for calls of open that began before the context was canceled
	defer m.running.Wait()
	m.mu.Unlock()
}

func (m *Manager) accept(conn net.Conn, from peer.Name) {
	if from == m.cfg.Tables.Load().Self || m.open(from, conn) == nil {
		_ = conn.Close()
	}
}

// open returns the session with a peer, and creates it if necessary. conn is a stream from the peer, or
// nil. The result is nil if the switch is stopping, has no overlay for sessions, or opens them too fast.
func (m *Manager) open(remote peer.Name, conn net.Conn) *session {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ctx.Err() != nil || len(m.cfg.Overlays) == 0 || conn == nil && !m.dials.Allow(time.Now()) {
		return nil
	}
	s := m.sessions.Get(remote)
	if s == nil {
		s = &session{Manager: m, remote: remote, incoming: make(chan net.Conn, 1), wake: make(chan struct{}, 1)}
		s.problem.Store(&errHandshakePending)
		s.startHolding()
		m.sessions.Update(func(all map[peer.Name]*session) { all[remote] = s })
		defer m.running.Go(s.run)
	}
	if conn != nil {
		s.dropIncoming()
		s.incoming <- conn
		s.signal()
	}
	return s
}

// remove removes a session, unless its peer has just opened a stream.
func (m *Manager) remove(s *session) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(s.incoming) > 0 && m.ctx.Err() == nil {
		return false
	}
	s.dropIncoming()
	m.sessions.Update(func(all map[peer.Name]*session) { delete(all, s.remote) })
	return true
}

// Use records that a frame is about to be sent to a peer. If the frame needs a relay, it opens a session.
// If frames have to wait for the session's key, it returns their queue.
func (m *Manager) Use(remote peer.Name) *Queue {
	tables := m.cfg.Tables.Load()
	t := tables.Table(remote)
	if t.Adjacent || t.Best == nil || t.Best.Kind != paths.Relay && t.Best.Kind != paths.Session {
		return nil
	}
	tables.NoteUse(remote, t)

	s := m.sessions.Get(remote)
	if s == nil && len(m.cfg.Overlays) > 0 {
		s = m.open(remote, nil)
	}
	if s == nil {
		return nil
	}
	if s.touch(); !s.queue.holding.Load() {
		return nil
	}
	return &s.queue
}

// Retired returns the link of a session that has just ended, or nil. Both ends keep that link open for
// the frames that are in flight.
func (m *Manager) Retired(remote peer.Name) *table.Link { return m.retired.Get(remote) }

// Unwrap passes envelopes from a peer to its session. It returns false if no link receives them.
func (m *Manager) Unwrap(from peer.Name, envelopes []overlay.Frame) (received bool) {
	links := [2]*table.Link{m.retired.Get(from)}
	if s := m.sessions.Get(from); s != nil {
		if l := s.link.Load(); l != nil && l.Link != links[0] {
			links[1] = l.Link
		}
	}
	for _, l := range links {
		if l != nil {
			l.Link.(overlay.SessionLink).Unwrap(envelopes)
			received = true
		}
	}
	return received
}

// TablesChanged makes all sessions look at the path tables again. It does not block.
func (m *Manager) TablesChanged() {
	for _, s := range m.sessions.All() {
		s.signal()
	}
}

// Renew makes all sessions repeat their handshake. It does not block.
func (m *Manager) Renew() {
	for _, s := range m.sessions.All() {
		s.renew.Store(true)
		s.signal()
	}
}

// Status describes a session.
type Status struct {
	Peer    peer.Name
	Direct  bool
	Carries bool        // frames take the session's link, directly or in envelopes
	Via     peer.Name   // the first relay, if any
	Link    *table.Link // nil until the handshake is complete
	Problem string      // why the link does not look for a direct path; empty if it does
}

// Status returns the state of the sessions with peers that are not adjacent, in no particular order.
func (m *Manager) Status() (list []Status) {
	tables := m.cfg.Tables.Load()
	for name, s := range m.sessions.All() {
		t := tables.Table(name)
		if t.Adjacent {
			continue
		}
		st := Status{Peer: name, Direct: t.InSession()}
		if st.Carries = st.Direct || t.Sealed; t.Relayed() {
			st.Via = t.Best.Via
		}
		switch l, err := s.link.Load(), *s.problem.Load(); {
		case st.Direct:
			st.Link = t.Best.Handle
		case l != nil && l.failedLink:
			st.Link, st.Problem = l.Link, errFailedLink.Error()
		case l != nil:
			st.Link = l.Link
		case errors.Is(err, errors.ErrUnsupported) || err == errHandshakePending || err == errFailedLink:
			st.Problem = err.Error()
		default:
			st.Problem = fmt.Sprintf("no session: %v", err)
		}
		list = append(list, st)
	}
	return list
}
