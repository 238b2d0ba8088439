package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/handshake"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	tickInterval = time.Second
	maxIdle      = 2 * time.Minute
	// maxSilence is how long a session's relayed path may be silent although the routes lead to the peer.
	// Some relay then drops envelopes, and frames are forwarded hop by hop until they pass again.
	maxSilence = 5 * time.Second
	linger     = 2 * time.Second // how long a link still receives after it has been retired
	// handover is how long a direct path in use outlasts the opening of a connection. The routes of the other end may
	// learn of the connection later, and would meanwhile send its frames to a relay, which may be dead.
	handover = 2 * time.Second
)

// A link is a session's link together with the stream that controls it.
type link struct {
	*table.Link
	companion  overlay.TunnelCompanion // nil if the link cannot vouch for a tunnel
	session    *session
	stream     *handshake.Stream
	overlay    string
	encrypted  bool
	failedLink bool // see session.hasFailedLink
	sealsOnly  bool // the peer has opened the session only to encrypt its relayed frames
	onDemand   bool // both ends know that the mesh is sparse, or that one of them is a leaf
	metered    bool // one of the ends is a leaf
	tunnel     tunnel
	interval   atomic.Int64 // the result of idleInterval

	// A kernel datapath does not pass envelopes to the switch, so they are sent only while both peers
	// reach the relay in user space.
	localKernel, remoteKernel atomic.Bool

	established atomic.Bool
	lastEvent   atomic.Pointer[overlay.Event]

	// These fields belong to serve.
	entry         table.Session  // the link's entry in the peer's path table
	doubted       *overlay.Event // the link is not used until it reports again after this event
	failure       failure        // what the mesh last said about the peer
	relay         peer.Name      // the last relay that worked
	streamErr     error          // the error of the closed stream, if the link has outlived it
	outdated      bool           // the peer may have restarted, and would then not know the link's key
	announced     bool           // the kernel flag that the peer has last been sent
	idle, silence time.Duration
	indirect      time.Duration // for how long the link has had no direct path
	adjacent      time.Duration // for how long frames have taken the link of a connection instead
	succession    succession    // replaces the link if it has outlived its stream
}

// handshake agrees on an overlay and a key, and prepares the link. It closes conn if it fails.
func (s *session) handshake(ctx context.Context, conn net.Conn, outbound bool) (_ *link, err error) {
	l := &link{session: s, stream: handshake.NewStream(conn), encrypted: s.cfg.Encrypted(), failedLink: s.hasFailedLink()}
	defer func() {
		if err != nil {
			_ = conn.Close()
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	tables := s.cfg.Tables.Load()
	l.metered = tables.Metered(s.remote)
	own := handshake.Hello{
		Overlays: s.cfg.Overlays, Encrypted: l.encrypted, AllowDirect: s.cfg.AllowDirect && !l.failedLink,
		Sparse: tables.Sparse() || l.metered, Tunnel: s.tunnelAddr(tables),
		// The flag in the hello only serves to refuse a useless session in a sparse mesh. Otherwise announceKernel sends it.
		Kernel: tables.Sparse() && tables.OnDemand(s.remote) && tables.RoutedLink(s.remote).InKernel(),
	}
	r, err := l.stream.Exchange(own, tables.Self, s.remote, outbound)
	direct := own.AllowDirect && r.Remote.AllowDirect
	l.onDemand, l.tunnel.local, l.tunnel.remote = own.Sparse && r.Remote.Sparse, own.Tunnel, r.Remote.Tunnel
	switch {
	case err != nil:
		return nil, err
	case direct || l.encrypted && !(l.onDemand && own.Kernel && r.Remote.Kernel):
	case l.failedLink:
		return nil, errFailedLink
	default:
		return nil, errNoDiscovery
	}
	l.overlay = r.Overlay
	l.announced = own.Kernel
	l.sealsOnly = !direct && !outbound
	l.remoteKernel.Store(r.Remote.Kernel)
	l.announceKernel(tables) // precedes the link's hello, after which the peer may send envelopes
	l.lastEvent.Store(&overlay.Event{})
	p := Params{
		Result: r, Peer: s.remote, Outbound: outbound, AllowDirect: direct, OnDemand: l.onDemand, IdleInterval: l.idleInterval,
		SendControl: l.stream.SendControl, Report: l.report, Received: s.touch, CanRelay: l.canRelay,
	}
	if l.Link, err = s.cfg.Prepare(p); err != nil {
		return nil, err
	}
	l.companion, _ = l.Link.Link.(overlay.TunnelCompanion)
	if direct && own.Tunnel.IsValid() && r.Remote.Tunnel.IsValid() {
		l.prepareTunnel(p)
	}
	if l.onDemand && s.cfg.DisableKeepalive != nil {
		s.cfg.DisableKeepalive(conn)
	}
	return l, nil
}

// Close closes the link and the tunnel.
func (l *link) Close() {
	l.Link.Close()
	if l.tunnel.Link != nil {
		l.tunnel.Close()
	}
}

// discard closes a link that has never been served, and its stream.
func (l *link) discard() {
	l.stream.Close()
	l.Close()
}

func (l *link) canRelay() bool { return !l.localKernel.Load() && !l.remoteKernel.Load() }

// announceKernel tells the peer whether this host reaches the relay through a kernel tunnel.
func (l *link) announceKernel(tables *table.Snapshot) {
	kernel := tables.RoutedLink(l.session.remote).InKernel()
	l.localKernel.Store(kernel)
	if kernel != l.announced {
		l.announced = kernel
		_ = l.stream.SendKernel(kernel) // an error ends the stream
	}
}

func (l *link) report(e overlay.Event) {
	l.established.CompareAndSwap(false, e.Kind == overlay.Established)
	l.lastEvent.Store(&e)
	l.session.signal()
}

// serve runs the link until it fails or is no longer needed, and returns the cause. If the link has found a
// successor, the caller must serve that next.
func (l *link) serve() (successor *link, err error) {
	s := l.session
	s.link.Store(l)
	defer func() { l.retire(err) }()
	defer l.succession.abandon()
	l.Confirm()
	ended := make(chan error, 1)
	s.running.Go(func() {
		ended <- l.stream.Serve(l.Control, l.tunnel.control, func(kernel bool) {
			l.remoteKernel.Store(kernel)
			s.signal()
		})
	})
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	for {
		tables := s.cfg.Tables.Load()
		l.feed(tables)
		if err := l.check(tables); err != nil {
			return nil, err
		}
		tick := ticker.C
		if l.pace() {
			tick = nil
		}
		incoming := s.incoming
		if l.streamErr != nil {
			incoming = nil // the succession takes that stream
			l.succession.advance(s, tables)
		}
		select {
		case <-s.wake:
		case <-tick:
			l.tick()
		case conn := <-incoming:
			s.accept(conn, s.remote)
			return nil, errReplaced
		case next := <-l.succession.result:
			l.succession.finish()
			if next != nil {
				return next, errReplaced
			}
		case err := <-ended:
			l.streamErr = fmt.Errorf("control stream: %w", err)
			if !l.relayIsLost() {
				return nil, l.streamErr
			}
		case <-s.ctx.Done():
			return nil, s.ctx.Err()
		}
	}
}

// hasRelay reports whether frames could reach a peer through a working relay.
func hasRelay(t *table.Table) bool {
	return t.Routed != nil && t.Routed.Via != 0 && t.Routed.State.Works()
}

// relayIsLost reports whether this peer has lost the first relay of the session, or a later relay has announced
// its stop. A direct path then outlives the stream. Otherwise the stream may have been closed because a relay
// no longer admits the peer.
func (l *link) relayIsLost() bool {
	tables := l.session.cfg.Tables.Load()
	if tables.BehindRestart(l.session.remote) {
		return true
	}

	_, routed := tables.Routes.NextHop(l.relay)
	return l.relay != 0 && (!routed || !tables.Table(l.relay).Reachable())
}

// tick counts how long the link has been idle, and how long its relayed path has been silent.
func (l *link) tick() {
	s := l.session
	l.idle += tickInterval
	if s.used.Swap(false) {
		l.idle = 0
	}
	l.indirect += tickInterval
	if l.entry.Direct {
		l.indirect = 0
	}
	l.adjacent += tickInterval
	if !s.cfg.Tables.Load().Table(s.remote).Adjacent {
		l.adjacent = 0
	}
	if l.onDemand && l.idle == 0 {
		s.cfg.Tables.Load().WakeRelays(s.remote)
	}
	if l.lastEvent.Load().Kind == overlay.OnHold && s.cfg.Tables.Load().Table(s.remote).Reachable() {
		l.silence += tickInterval
	}
}

// feed enters the link into the peer's table, or removes it while it can carry no frames.
func (l *link) feed(tables *table.Snapshot) {
	s := l.session
	if tables.Table(s.remote).Waiting && !l.outdated {
		l.outdated = true
		s.startHolding()
	}
	if l.outdated {
		s.cfg.Tables.SetSession(s.remote, table.Session{})
		return
	}
	l.announceKernel(tables)
	if l.companion != nil {
		// A datapath that floods by itself also sends frames to a relay without the switch.
		l.companion.SetBypassed(tables.RoutedLink(s.remote).KernelFloods())
	}
	if t := tables.Table(s.remote); hasRelay(t) {
		l.relay = t.Routed.Via
	}
	if l.lastEvent.Load().Kind != overlay.OnHold {
		l.silence = 0
	}
	l.entry = table.Session{OnDemand: l.onDemand, Tunnel: l.tunnelPath(), Refutes: l.verifyFailure(tables)}
	usable := l.established.Load() && l.lastEvent.Load() != l.doubted
	remote := l.Status().Remote
	if sealed := l.encrypted && l.canRelay() && l.silence < maxSilence; usable && (sealed || remote.IsValid()) {
		l.entry.Overlay, l.entry.Link, l.entry.Direct = l.overlay, l.Link, remote.IsValid()
	}
	s.cfg.Tables.SetSession(s.remote, l.entry)
	if l.entry.Link != nil || !l.canRelay() {
		s.queue.release()
	}
}

// check returns an error if the link has to be closed.
func (l *link) check(tables *table.Snapshot) error {
	s := l.session
	t, last := tables.Table(s.remote), l.lastEvent.Load()
	switch {
	case last.Kind == overlay.Failed:
		return cmp.Or(last.Err, errors.New("failed"))
	case t.Adjacent && !l.servesDetour() && !l.handsOver():
		return errIdle
	case l.outdated && t.Waiting: // the peer may still be sending its last frames
		return nil
	case l.outdated:
		return errReplaced
	case s.renew.Load() || s.cfg.Encrypted() != l.encrypted || l.failedLink && !s.hasFailedLink() || l.tunnelIsOutdated(tables):
		return errReplaced
	case l.streamErr == nil && l.idle >= maxIdle && !t.Detached(): // without a relay, it could not be opened again
		return errIdle
	case l.streamErr == nil:
		return nil
	}
	// The link has outlived its stream. It stays even if it is idle, because it could not be opened again.
	switch {
	case !l.entry.Direct && !l.entry.Tunnel.State.Works() || s.cfg.Evicted(s.remote):
		return l.streamErr
	case l.succession.isOverdue():
		return errReplaced
	}
	return nil
}

// servesDetour reports whether the peer may need the session although this end uses the link of their
// connection. Each end measures its paths by itself, and the peer ends the session when it no longer needs it.
func (l *link) servesDetour() bool { return l.sealsOnly && l.streamErr == nil }

// handsOver reports whether the peer may still be sending frames over the direct path, although this end uses
// the link of a new connection.
func (l *link) handsOver() bool {
	inUse := l.onDemand && l.entry.Direct && l.idle < table.AwakeTime
	return inUse && l.streamErr == nil && l.adjacent < handover
}

// retire stops sending over the link, and closes it once the frames in flight have arrived.
func (l *link) retire(cause error) {
	s := l.session
	if l.entry.Link != nil && cause == errReplaced {
		s.startHolding()
	}
	s.retired.Update(func(links map[peer.Name]*table.Link) { links[s.remote] = l.Link })
	s.cfg.Tables.SetSession(s.remote, table.Session{})
	s.link.Store(nil)
	l.stream.Close()
	s.running.Go(func() {
		select {
		case <-time.After(linger):
		case <-s.ctx.Done():
		}
		s.retired.Update(func(links map[peer.Name]*table.Link) {
			if links[s.remote] == l.Link {
				delete(links, s.remote)
			}
		})
		l.Close()
	})
}
