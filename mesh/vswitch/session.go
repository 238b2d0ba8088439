package vswitch

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/session"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// SessionConfig provides the streams that carry the handshakes and control messages of sessions. The
// streams must authenticate the remote peer, and fail when it leaves the mesh. The functions are
// required, apart from DisableKeepalive and Gone.
type SessionConfig struct {
	// Dial opens a stream to a peer. If the peer does not support sessions, the error wraps
	// [errors.ErrUnsupported].
	Dial func(ctx context.Context, to peer.Name) (net.Conn, error)
	// Accept waits for a stream from another peer. It must fail once the context of
	// [Switch.RunSessions] is done.
	Accept func() (c net.Conn, from peer.Name, err error)
	// DisableKeepalive stops the probes on an idle stream that Dial or Accept has returned. A sparse
	// mesh cannot afford them for every session. It may be nil if streams send no such probes.
	DisableKeepalive func(net.Conn)
	// Responsive reports whether a peer is known to accept or refuse a stream promptly. Only frames to
	// such a peer wait for the handshake. It must not block.
	Responsive func(peer.Name) bool
	// Encrypted reports whether the mesh has a password. It must not block.
	Encrypted func() bool
	// AllowDirect lets sessions look for direct paths.
	AllowDirect bool
	// Gone reports whether a peer has left the cluster for good, so that its direct path must not outlive its
	// membership. The peers in [Forwarder.Evicted] always count as gone. Gone must not block, and may be nil.
	Gone func(peer.Name) bool
}

// SessionStatus describes how frames reach a peer to which no connection provides a working link.
type SessionStatus struct {
	Peer peer.Name `json:"peer"`
	// Direct is true if frames take a direct path, whose address is Link.Remote.
	Direct bool `json:"direct"`
	// Via is the first relay. It is zero if the path is direct, or if there is no route.
	Via peer.Name `json:"via,omitzero"`
	// EndToEnd is true if frames are encrypted, and no other peer can decrypt them.
	EndToEnd bool `json:"end_to_end"`
	// Reason explains why the path is not direct.
	Reason string `json:"reason,omitempty"`
	// Link is the state of the session's link. It is zero until the handshake is complete.
	Link overlay.LinkStatus `json:"link,omitzero"`
}

// RunSessions opens a session to each peer to which this peer sends unicast frames through a relay, and
// accepts the sessions of other peers. In a sparse mesh, a session also has a kernel tunnel if both
// peers have the overlay "fastdp2". A session without a tunnel ends after two minutes without frames.
// RunSessions also chooses relays by their round trip and loss. It returns when ctx is done and all
// sessions are closed. A mesh.Router calls it for its switch; it must not be called twice.
//
// If no overlay is a [overlay.SessionOverlay], RunSessions refuses all sessions.
func (s *Switch) RunSessions(ctx context.Context, c SessionConfig) {
	isRemoved := func(name peer.Name) bool {
		_, evicted := s.forwarder.Evicted()[name]
		return evicted || (c.Gone != nil && c.Gone(name))
	}

	cfg := session.Config{
		Dial: c.Dial, Accept: c.Accept, DisableKeepalive: c.DisableKeepalive,
		Responsive: c.Responsive, Encrypted: c.Encrypted, AllowDirect: c.AllowDirect,
		Tables: s.forwarder.tables, Log: s.log, Prepare: s.prepareSession, Send: s.sendHeld,
		Evicted: isRemoved, Ended: s.forwarder.forgetIfGone,
	}
	for _, name := range s.names {
		if _, ok := s.overlays[name].(overlay.SessionOverlay); ok {
			cfg.Overlays = append(cfg.Overlays, name)
		}
		if o, ok := s.overlays[name].(overlay.PortedOverlay); ok && s.overlays[session.TunnelOverlay] != nil {
			cfg.TunnelPort = cmp.Or(cfg.TunnelPort, o.MeshPort())
		}
	}
	if slices.ContainsFunc(cfg.Overlays, s.isPaced) {
		cfg.TunnelPort = 0
	}

	m := session.New(ctx, cfg)
	s.forwarder.sessions.Store(m)
	defer s.forwarder.sessions.Store(nil)
	defer s.forwarder.watchRoutes(m.TablesChanged)()

	var planning sync.WaitGroup
	defer planning.Wait()
	planning.Go(func() { s.forwarder.detours.Run(ctx) })

	m.Run()
}

func (s *Switch) prepareSession(p session.Params) (*table.Link, error) {
	params := overlay.Params{
		Self: s.self, Remote: p.Peer, Outbound: p.Outbound, ConnUID: p.ID, Key: p.Key, Features: map[string]string{},
		FastFailover: true, SendControl: p.SendControl, IdleInterval: p.IdleInterval, Report: p.Report,
		Receive: func(frames []overlay.Frame) {
			p.Received()
			// The tunnels of a session and of a connection have the same addresses. While both exist, a
			// datapath may therefore pass the frames of the broadcast tree to the session.
			s.forward(p.Peer, frames, !p.OnDemand || s.forwarder.tables.Load().Table(p.Peer).Adjacent)
		},
	}
	if p.Overlay == session.TunnelOverlay {
		params.Local, params.RemoteAddr = p.Local, p.Remote.Tunnel
		params.HasAlternative = func() bool { return s.forwarder.Reachable(p.Peer) }
		return prepareLink(s.overlays[p.Overlay], params)
	}

	link, err := s.overlays[p.Overlay].(overlay.SessionOverlay).PrepareSession(overlay.SessionParams{
		Params: params, AllowDirect: p.AllowDirect,
		Relay: func(envelopes []overlay.Frame) {
			// Envelopes never take the path of another session, which could wrap them again.
			if link := s.forwarder.tables.Load().RoutedLink(p.Peer); link != nil && p.CanRelay() {
				for i := range envelopes {
					copy(envelopes[i].Data, session.EnvelopeHeader)
					envelopes[i] = overlay.Frame{Data: envelopes[i].Data, Src: s.self, Dst: p.Peer}
				}
				link.Send(envelopes)
			}
		},
	})
	if err != nil {
		return nil, err
	}
	return tableLink(link, params)
}

// NoteSent records that frames of this host were sent to an address. If they are relayed, that starts
// the search for a direct path to the peer behind a unicast address or, in a sparse mesh, to the
// members of a busy multicast group. A kernel datapath calls NoteSent for the frames that bypass the
// switch. It does not block.
func (f *Forwarder) NoteSent(dst overlay.MAC, frames uint64) {
	m := f.sessions.Load()
	if m == nil || dst.IsGroup() && !f.tables.Load().SendsMulticastDirectly() {
		return
	}
	if at, known := f.Station(dst); known {
		m.Use(at)
	}
	for _, name := range f.snooper.Sent(dst, frames) {
		m.Use(name)
	}
}

// RenewSessions makes all sessions repeat their handshake, and does not block. A mesh.Router calls it
// after a password change, because a holder of the old password could have intercepted a handshake.
func (s *Switch) RenewSessions() {
	if m := s.forwarder.sessions.Load(); m != nil {
		m.Renew()
	}
}

// Sessions returns the state of the sessions, sorted by peer. It omits peers whose frames have returned to
// the link of a connection.
func (s *Switch) Sessions() (list []SessionStatus) {
	m := s.forwarder.sessions.Load()
	if m == nil {
		return nil
	}
	for _, ses := range m.Status() {
		st := SessionStatus{Peer: ses.Peer, Direct: ses.Direct, Via: ses.Via}
		if ses.Link != nil {
			st.Link = ses.Link.Status()
		}
		st.Reason, st.EndToEnd = cmp.Or(ses.Problem, st.Link.Reason), ses.Carries && st.Link.Encrypted
		list = append(list, st)
	}
	slices.SortFunc(list, func(a, b SessionStatus) int { return cmp.Compare(a.Peer, b.Peer) })
	return list
}

// isEnvelopeFor reports whether a frame is an envelope that has reached its destination.
func isEnvelopeFor(self peer.Name, f *overlay.Frame) bool {
	return len(f.Data) >= overlay.HeaderLen && string(f.Data[:overlay.HeaderLen]) == session.EnvelopeHeader && f.Dst == self
}

// receive handles frames that were received over the link of the connection to a neighbour.
func (s *Switch) receive(from peer.Name, frames []overlay.Frame) {
	for len(frames) > 0 {
		n, wrapped := 1, isEnvelopeFor(s.self, &frames[0])
		for n < len(frames) && isEnvelopeFor(s.self, &frames[n]) == wrapped && (!wrapped || frames[n].Src == frames[0].Src) {
			n++
		}
		if !wrapped {
			s.forward(from, frames[:n], true)
		} else if m := s.forwarder.sessions.Load(); m == nil || !m.Unwrap(frames[0].Src, frames[:n]) {
			s.drops[DropNoLink].Add(uint64(n))
		}
		frames = frames[n:]
	}
}

// addOwn adds a unicast frame from this host to a batch, unless it has to wait for a session's handshake.
func (s *Switch) addOwn(b *batch, f overlay.Frame) {
	if m := s.forwarder.sessions.Load(); m != nil {
		if queue := m.Use(f.Dst); queue != nil {
			held := f
			held.Data = slices.Clone(f.Data)
			taken, dropped := queue.Add(held)
			if dropped {
				s.drops[DropNoLink].Add(1)
			}
			if taken {
				return
			}
		}
	}
	s.addToOwnLink(b, f)
}

// addToOwnLink adds a unicast frame from this host to a batch, unless its destination has announced a restart
// since the decision.
func (s *Switch) addToOwnLink(b *batch, f overlay.Frame) {
	tables := s.forwarder.tables.Load()
	link := tables.OwnLink(f.Dst)
	if link == nil && tables.Table(f.Dst).Waiting {
		s.enqueue(f.Dst, &f)
		return
	}
	b.links.Add(link, f)
}

// sendHeld sends the frames that have waited for a handshake.
func (s *Switch) sendHeld(frames []overlay.Frame) {
	var b batch
	for _, f := range frames {
		s.addToOwnLink(&b, f)
	}
	s.flush(&b)
}

// isPaced reports whether the named overlay limits the rate at which it sends.
func (s *Switch) isPaced(name string) bool {
	o, ok := s.overlays[name].(overlay.Pacing)
	return ok && o.Paced()
}
